package reconcile

import (
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

func TestTrainedModelIsActiveInNewClusterOrWhenSelected(t *testing.T) {
	baseline, trained := forestall.Model{Version: "baseline/1", Standing: forestall.ModelActive}, forestall.Model{Version: "trained/a", Standing: forestall.ModelActive}
	for name, c := range map[string]struct {
		before, after []forestall.Model
		want          string
	}{
		"new cluster":           {nil, nil, trained.Version},
		"upgraded":              {[]forestall.Model{baseline}, nil, baseline.Version},
		"upgraded and selected": {[]forestall.Model{baseline}, []forestall.Model{trained}, trained.Version},
		"baseline selected":     {nil, []forestall.Model{baseline}, baseline.Version},
		"baseline was evicted":  {[]forestall.Model{trained}, nil, trained.Version},
	} {
		s := fsm.New()
		apply := func(actor string, commands ...fsm.Command) {
			s, _, _ = s.Apply(s.Index()+1, fsm.Entry{At: noon, Requests: []fsm.Request{{Actor: actor, Commands: commands}}})
		}
		apply(fsm.ActorLeader, fsm.InitCluster{ID: "test", LeaseTTL: 4 * time.Second, Rules: fsm.Newest})
		for _, m := range c.before {
			apply(fsm.ActorLeader, fsm.PutModel{Model: m})
		}
		apply(fsm.ActorLeader, missingModels(s, []forestall.Model{baseline, trained})...)
		for _, m := range c.after {
			apply("ann", fsm.PutModel{Model: m})
		}
		acting := slices.DeleteFunc(s.Models(), func(m forestall.Model) bool { return m.Standing != forestall.ModelActive })
		if len(s.Models()) != 2 || len(acting) != 1 || acting[0].Version != c.want {
			t.Errorf("%s: got %+v, want only %s to act", name, s.Models(), c.want)
		}
	}
}
