package reconcile

import (
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/consolidate"
	"github.com/forestall/forestall/server/fsm"
)

// missingModels returns the commands that register this release's built-in scoring models. The
// trained model becomes active only in a new cluster; an upgrade never changes the active
// model.
func missingModels(s fsm.State, builtin []forestall.Model) (commands []fsm.Command) {
	first := len(s.Models()) == 0
	for _, m := range builtin {
		if _, known := s.Model(m.Version); known {
			continue
		}
		if m.Standing = forestall.ModelShadow; first && consolidate.IsScorer(m.Version) && m.Version != consolidate.Baseline {
			m.Standing = forestall.ModelActive
		}
		commands = append(commands, fsm.PutModel{Model: m})
	}
	return commands
}
