package bulkmove

import (
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/internal/keptfiles"
)

// filesWarning returns a warning if a move of the group by method leaves files of its instances behind, or "".
func (in Input) filesWarning(id forestall.GroupID, method forestall.OperationKind) string {
	if g, ok := in.State.Group(id); ok && isMove(method) && method != forestall.Migrate {
		return keptfiles.Warning(g.Spec, in.State.ResourcesOf(id), in.Observed)
	}
	return ""
}

// leftFiles reports whether the destination of a finished move may lack files of its source.
func (in Input) leftFiles(g forestall.Group, op forestall.Operation) bool {
	if source, reported := in.Observed(op.Source); reported {
		return op.Kind != forestall.Migrate && fsm.FreshStart(g.Spec) && !facts.WithoutFiles(&g.Spec, source.DataEmpty)
	}
	return in.filesWarning(op.Group, op.Kind) != ""
}
