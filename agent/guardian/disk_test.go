package guardian

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// hungLog blocks every record until the channel is closed.
type hungLog struct {
	slog.Handler
	recovered chan struct{}
}

func (h hungLog) Handle(ctx context.Context, r slog.Record) error {
	<-h.recovered
	return h.Handler.Handle(ctx, r)
}

var threeWriters = []forestall.ResourceID{"a", "b", "c"}

// hungDisk returns a configuration whose log blocks, and whose Stop blocks after its kill.
func hungDisk(t *testing.T) (cfg Config, killed, tracked *stops, recovered chan struct{}) {
	killed, tracked, recovered = &stops{}, &stops{}, make(chan struct{})
	return Config{
		Dir: t.TempDir(), Clock: bubbleClock, Log: slog.New(hungLog{slog.NewTextHandler(t.Output(), nil), recovered}),
		Track: func(r forestall.ResourceID) { tracked.stop(t.Context(), r) },
		Stop: func(ctx context.Context, r forestall.ResourceID) error {
			err := killed.stop(ctx, r)
			<-recovered
			return err
		},
	}, killed, tracked, recovered
}

// background calls run until the test ends, and waits for it before the test's directory is removed.
func background(t *testing.T, run func(context.Context) error) {
	done := make(chan error, 1)
	go func() { done <- run(t.Context()) }()
	t.Cleanup(func() { <-done })
}

func sorted(s *stops) []forestall.ResourceID { return slices.Sorted(slices.Values(s.seen())) }

func TestGuardianStopsAllWritersOnAHungDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, killed, tracked, recovered := hungDisk(t)
		defer close(recovered)
		g, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		background(t, g.Run)
		for _, r := range threeWriters {
			ticket, _ := g.Ticket(t.Context(), forestall.GroupID(r))
			if err := g.Grant(t.Context(), forestall.GroupID(r), ticket, r, 1, ttl); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(ttl / 2)
		if got := slices.Compact(sorted(tracked)); !slices.Equal(got, threeWriters) {
			t.Errorf("tracked %v", got)
		}
		time.Sleep(ttl / 2)
		if got := sorted(killed); !slices.Equal(got, threeWriters) {
			t.Errorf("killed %v by the end of the lease", got)
		}
	})
}

func TestBackupStopsAllWritersOnceOnAFailedDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, killed, tracked, recovered := hungDisk(t)
		obstacle := filepath.Join(cfg.Dir, backupPIDFile+".new")
		if err := os.Mkdir(obstacle, 0o700); err != nil {
			t.Fatal(err)
		}
		page, err := NewPage()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { page.f.Close() })
		groups := map[forestall.GroupID]Group{}
		for _, r := range threeWriters {
			g := Group{}.Init(1).Advance(bubbleClock())
			if groups[forestall.GroupID(r)], err = g.Grant(g.Ticket(), r, 1, ttl); err != nil {
				t.Fatal(err)
			}
		}
		if err := page.write(groups); err != nil {
			t.Fatal(err)
		}
		cfg.Page = page
		background(t, func(ctx context.Context) error { return Backup(ctx, cfg) })
		time.Sleep(ttl)
		if got := sorted(killed); !slices.Equal(got, threeWriters) || !slices.Equal(slices.Compact(sorted(tracked)), threeWriters) {
			t.Errorf("killed %v by the end of the lease, tracked %v", got, slices.Compact(sorted(tracked)))
		}
		close(recovered)
		if err := os.Remove(obstacle); err != nil {
			t.Fatal(err)
		}
		time.Sleep(ttl)
		if got := sorted(killed); !slices.Equal(got, threeWriters) {
			t.Errorf("%d stops for three writers", len(got))
		}
		if _, err := os.Stat(filepath.Join(cfg.Dir, backupPIDFile)); err != nil {
			t.Errorf("the PID file was not written after the disk recovered: %v", err)
		}
	})
}
