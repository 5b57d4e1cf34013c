package federation

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
)

// reportWithin is how long the leader of a restored cluster waits for nodes that joined after the
// snapshot, before the federation log forgets them and their resources.
const reportWithin = 10 * time.Minute

// confirmGroups checks the unconfirmed names of a restored state against the federation log.
func (f *Participant) confirmGroups(ctx context.Context) error {
	ids := f.record().Unconfirmed
	if len(ids) == 0 || !f.State().Federation().Log {
		return nil
	}
	if err := f.catchUp(ctx); err != nil {
		return err
	}
	return f.changeLocal(ctx, fsm.ActorLeader, "", func(r *fsm.Federation) error {
		*r = sites.Confirm(f.local.Raft.State(), f.State(), ids)
		return nil
	})
}

// catchUp returns nil if this server's copy of the federation log has all that was committed before
// the call. A new copy is first replayed. An entry that changes nothing shows when it is current.
func (f *Participant) catchUp(ctx context.Context) error {
	res, err := f.propose(ctx, fsm.Request{Actor: fsm.ActorLeader, Commands: []fsm.Command{fsm.PutFederation{Federation: f.State().Federation()}}})
	if err == nil && (res.Index == 0 || f.State().Index() < res.Index) {
		return fmt.Errorf("%w: this server's copy of the federation log is behind", forestall.ErrUnavailable)
	}
	return err
}

// rejoinAdvice describes how a restored datacenter gets its cross-site groups back.
func (f *Participant) rejoinAdvice() string {
	record := f.record()
	problem := fmt.Sprintf("%s was restored and has not reached the federation log, which manages %s", f.cfg.Name, strings.Join(sites.Retype[string](record.Unconfirmed), ", "))
	remedy := "check the other datacenters, and without a witness run there: forestall federation recover --lost " + f.cfg.Name
	if record.ID == "" {
		remedy = "to rejoin, run in another datacenter: forestall federation token " + f.cfg.Name + ", and then here: forestall federation join"
	}
	return problem + "; " + remedy + "; if every datacenter has lost its servers, run in one of them: forestall federation recover --lost all"
}
