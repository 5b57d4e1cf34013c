package policy

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
)

func TestEarlyGroupsKeepTheirRestartClasses(t *testing.T) {
	for _, c := range []struct {
		early    bool
		writers  forestall.WriterPolicy
		restarts int
		want     string
	}{
		{true, forestall.Multi, 0, "failed-restart"},
		{true, forestall.Multi, 9, "failed-again"},
		{true, forestall.Single, 9, "failed-irreplaceable"},
		{false, forestall.Multi, 9, "failed-restart"},
		{false, forestall.Single, 9, "failed-restart"},
	} {
		in := fixture.Base()
		fixture.Killed(&in)
		in.Members, in.Spec.Standbys = in.Members[:1], nil
		in.Status.EarlyDefaults, in.Spec.WriterPolicy, in.Members[0].Restarts = c.early, c.writers, c.restarts
		for _, e := range in.Places {
			for i := range e.Nodes {
				e.Nodes[i].Used = e.Nodes[i].Slots
			}
		}
		if d := Decide(in); d.Class != c.want || d.Operation != forestall.Restart {
			t.Errorf("%+v: decided %s: %s", c, d.Class, d.Reason)
		}
	}
}
