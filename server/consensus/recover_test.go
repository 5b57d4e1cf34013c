package consensus

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/forestall/forestall/server/fsm"
)

func TestRecoverKeepsStateOfLastServer(t *testing.T) {
	for _, storage := range []Storage{Bolt, WAL} {
		t.Run(string(storage), func(t *testing.T) {
			cfg := Config{ID: "s1", Dir: t.TempDir(), Storage: storage, Log: slog.New(slog.DiscardHandler)}
			synctest.Test(t, func(t *testing.T) {
				n, stop, err := openSingle(t, cfg.Dir, storage)
				if err != nil {
					t.Fatal(err)
				}
				if r, err := n.Propose(t.Context(), put("east")); err != nil || r.Err != nil {
					t.Fatal(err, r.Err)
				}
				n.raft.AddVoter("s0", "s0:1", 0, 0) // s0 never responds, so nothing is committed from now on
				time.Sleep(10 * time.Second)
				if n.Leading() {
					t.Fatal("it leads without the other")
				}
				before := n.State()
				if err := stop(); err != nil {
					t.Fatal(err)
				}
				if all, err := Members(cfg); err != nil || len(all) != 2 || all[0].ID != "s0" || !all[0].Voter {
					t.Fatalf("%+v, %v", all, err)
				}
				at := before.Now().Add(time.Hour)
				if err := Recover(cfg, "s1:1", func(s fsm.State) fsm.State { return s.Recover(at, "the test") }); err != nil {
					t.Fatal(err)
				}
				n, stop, err = openSingle(t, cfg.Dir, storage)
				if err != nil {
					t.Fatal(err)
				}
				if _, ok := n.State().Environment("east"); !ok || !n.State().Now().Equal(at) || n.Stats().AppliedIndex > n.Stats().LastIndex {
					t.Errorf("%s, %+v", dump(t, n.State()), n.Stats())
				}
				if r, err := n.Propose(t.Context(), put("west")); err != nil || r.Err != nil || r.Index <= before.Index()+1000 {
					t.Errorf("%+v, %v after %d", r, err, before.Index())
				}
				if err := stop(); err != nil {
					t.Error(err)
				}
			})
			cfg.ID = "s2"
			if err := Recover(cfg, "s2:1", nil); err == nil || errors.Is(err, raft.ErrCantBootstrap) {
				t.Errorf("another server takes the directory over: %v", err)
			}
		})
	}
}
