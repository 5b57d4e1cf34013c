package fsm_test

import (
	"errors"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/statetest"
)

// A panic in Apply would stop every server, and again at each replay of the log.
func TestInvalidRolloutIsRejectedWithItsFields(t *testing.T) {
	commands := statetest.Serving()
	put := commands[3].(fsm.PutGroup)
	put.Spec.Driver, put.Spec.Process = "process", &forestall.ProcessSpec{Command: []string{"${artifact}"}, Artifact: "v1"}
	commands[3] = put
	start := statetest.Repairing(forestall.Rollout, forestall.Running, statetest.Noon)
	start.Operation.Rollout = &forestall.RolloutSpec{Artifact: "v2"}
	entry := fsm.Entry{At: statetest.Noon, Requests: []fsm.Request{{Actor: "ann", Commands: []fsm.Command{start}}}}
	_, results, _ := statetest.Build(t, commands...).Apply(99, entry)
	if fields, _ := errors.AsType[forestall.FieldErrors](results[0].Err); !errors.Is(results[0].Err, forestall.ErrInvalid) || len(fields) != 2 {
		t.Errorf("got %v", results[0].Err)
	}
}
