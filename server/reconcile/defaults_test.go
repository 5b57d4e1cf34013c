package reconcile

import (
	"fmt"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/statetest"
)

func TestAgentsReceiveTheDefaultsThatAGroupWasCreatedWith(t *testing.T) {
	check := &forestall.HTTPCheck{Path: "/"}
	apply := fsm.PutGroup{Spec: forestall.GroupSpec{
		ID: "shop", Kind: forestall.Service, Driver: "fake", Home: "east", WriterPolicy: forestall.Multi,
		Process: &forestall.ProcessSpec{Ready: check, Drain: check, Serve: &forestall.HTTPCheck{Path: "/", Statuses: "3xx"}},
		Probes:  []forestall.ProbeSpec{{Type: "http", HTTP: check}, {Type: "grpc"}},
		Listen:  &forestall.ListenSpec{Address: ":80"},
	}}
	raise := func(to fsm.FeatureVersion) fsm.Command {
		return fsm.InitCluster{ID: "c1", LeaseTTL: 4 * time.Second, Rules: to}
	}
	for created, want := range map[fsm.FeatureVersion]string{6: `200 200 3xx 200 ""`, 7: `2xx 2xx 3xx 2xx "detect"`} {
		log := append([]fsm.Command{raise(created)}, statetest.Serving()...)
		for i, c := range []fsm.Command{apply, raise(7), apply, raise(fsm.Newest), apply} {
			log = append(log, c)
			s := statetest.Build(t, log...)
			assigned := new(Assigner).Assign(s)["n1"]
			spec, listen := assigned.Resources[0].Spec, assigned.Common.Groups[0].Route.Listen
			p := spec.Process
			got := fmt.Sprintf("%s %s %s %s %q", p.Ready.Expected(), p.Drain.Expected(), p.Serve.Expected(), spec.Probes[0].HTTP.Expected(), listen.Protocol)
			if got != want {
				t.Errorf("created at version %d, step %d: got %s, want %s", created, i, got, want)
			}
			g, _ := s.Group("shop")
			if g.Spec.Digest() != spec.Digest() || check.Status != 0 || s.Has(fsm.Newest) && g.Route.Listen.Protocol != listen.Protocol {
				t.Errorf("created at version %d, step %d: the stored group does not match: %+v", created, i, g)
			}
		}
	}
}
