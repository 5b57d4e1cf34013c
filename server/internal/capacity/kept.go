package capacity

import (
	"context"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// hasKeptFiles is stored in fsm.Host.Kept, and compared with it.
const hasKeptFiles = "it has kept files, which forestall node describe lists"

// trackKeptFiles protects a host while its agent reports kept files. It reports whether the record
// of h was outdated.
func (c *Controller) trackKeptFiles(ctx context.Context, h fsm.Host) bool {
	switch files, known := c.Kept.On(h.ID); {
	case h.Kept == "" && len(files) > 0:
		h.Kept = hasKeptFiles
	case h.Kept == hasKeptFiles && known && len(files) == 0:
		h.Kept = ""
	default:
		return false
	}
	c.commit(ctx, fsm.PutHost{Host: h})
	return true
}

// mayDestroyData reports whether the data of r may be destroyed together with its unreachable host.
func (c *Controller) mayDestroyData(s fsm.State, g forestall.Group, r forestall.Resource) bool {
	last, _ := c.Reports(r.ID)
	return facts.WithoutFiles(&g.Spec, last.DataEmpty) || facts.MayDelete(s, r, c.Reports, c.now)
}
