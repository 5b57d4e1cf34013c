package takeover

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/statetest"
	"github.com/forestall/forestall/server/scheduler"
)

// largeFleet returns a state with the VM shop-1, in which a round of the groups takes 26 s.
func largeFleet(t *testing.T) fsm.State {
	commands := statetest.Serving(fsm.SetVM{Resource: "shop-1", VM: forestall.VMInfo{Domain: "shop", Definition: "<domain/>"}})
	for i, c := range commands {
		switch c := c.(type) {
		case fsm.PutGroup:
			commands[i] = fsm.PutGroup{Spec: forestall.GroupSpec{
				ID: "shop", Kind: forestall.VM, Driver: "libvirt", Home: "east",
				Libvirt: &forestall.LibvirtSpec{Storage: "shared", Adopt: &forestall.LibvirtAdopt{Node: "n1", Domain: "shop"}},
			}}
		case fsm.CommitEpoch:
			c.Proof = fsm.ProofGone
			commands[i] = c
		case fsm.Transition:
			if c.Proof = fsm.ProofGone; c.Role == forestall.RoleServing {
				c.Role = forestall.RoleWriter
			}
			commands[i] = c
		}
	}
	for i := range 25 * minPerTick {
		other := statetest.Base()[3].(fsm.PutGroup)
		other.Spec.ID = forestall.GroupID(fmt.Sprint("web", i))
		commands = append(commands, other)
	}
	s := fsm.New()
	for _, c := range append([]fsm.Command{fsm.InitCluster{ID: "c1", LeaseTTL: 4 * time.Second, Rules: fsm.Newest}}, commands...) {
		next, results, _ := s.Apply(s.Index()+1, fsm.Entry{At: statetest.Noon, Requests: []fsm.Request{{Actor: "ann", Commands: []fsm.Command{c}}}})
		if s = next; results[0].Err != nil {
			t.Fatalf("%T: %v", c, results[0].Err)
		}
	}
	return s
}

func TestUrgentChecksDoNotWaitForARoundOfTheFleet(t *testing.T) {
	s := largeFleet(t)
	for name, tt := range map[string]struct {
		blocker  string
		err      error
		paused   forestall.PauseCause
		from, to time.Duration
	}{
		"passed":         {from: checkEvery, to: 5 * checkEvery},
		"blocked":        {blocker: "the disk is missing", from: retryEvery, to: retryEvery + time.Second},
		"no response":    {err: forestall.ErrUnavailable, to: retryEvery + time.Second},
		"troubled guest": {paused: forestall.PausedByIOError, to: time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			seen, err := evidence.NewStore(prometheus.NewRegistry())
			if err != nil {
				t.Fatal(err)
			}
			seen.TickGroups(s, []forestall.GroupID{"shop"}, time.Now())
			checks := make(chan time.Time, 10)
			go NewMonitor(Config{
				State: func() fsm.State { return s }, Evidence: seen, Voters: func() []scheduler.Voter { return nil },
				Call: func(context.Context, forestall.Task) (forestall.TaskResult, error) {
					checks <- time.Now()
					return forestall.TaskResult{Takeover: forestall.TakeoverFindings{Blocker: tt.blocker}}, tt.err
				},
			}).Run(t.Context())
			first := <-checks
			seen.Report("n1", first, nil, []forestall.Observed{{Resource: "shop-1", Running: "yes", Paused: tt.paused, At: first}}, nil)
			if after := (<-checks).Sub(first); after < tt.from || after > tt.to {
				t.Errorf("%s: checked again after %s, want %s to %s", name, after, tt.from, tt.to)
			}
		})
	}
}
