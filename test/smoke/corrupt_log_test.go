//go:build smoke

package smoke

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

// TestServerWithCorruptLogRejoins flips a bit in the Raft log of a follower and then of the
// leader. After a plain restart, each must rejoin as a voter under a new server ID.
func TestServerWithCorruptLogRejoins(t *testing.T) {
	t.Parallel()
	c := up(t, localcluster.Config{})
	members := []string{"s1", "s2", "s3"}
	for _, leads := range []bool{false, true} {
		leader, err := c.Leader(t.Context(), "")
		if err != nil {
			t.Fatal(err)
		}
		i := slices.IndexFunc(members, func(m string) bool { return (m == leader) == leads })
		victim := members[i]
		name, _, replaced := strings.Cut(victim, ".")
		data := filepath.Join(c.Dir, name)
		if replaced {
			data = filepath.Join(data, victim)
		}
		server := c.Server(name)
		server.Kill()
		damage(t, filepath.Join(data, "raft", "raft.db"))
		began := time.Now()
		if err := server.Start(); err != nil {
			t.Fatal(err)
		}
		members[i] = name + ".2"
		if replaced {
			members[i] = name + ".3"
		}
		if err := local.Until(t.Context(), time.Minute, "vote of "+members[i], func(ctx context.Context) (bool, error) {
			r, err := c.ListServers(ctx, &forestallpb.ListServersRequest{})
			var have []string
			for _, s := range r.GetServers() {
				if s.GetVoter() && s.GetHealthy() {
					have = append(have, s.GetId())
				}
			}
			return err == nil && slices.Equal(have, members), fmt.Errorf("the voters are %v (%v)", have, err)
		}); err != nil {
			t.Fatalf("%v\n%.3000s", err, server.Output())
		}
		t.Logf("%s, leader: %v: %s is a voter %.1f s after the start", victim, leads, members[i], time.Since(began).Seconds())
		if !strings.Contains(server.Output(), "raft.db") {
			t.Errorf("the log does not name the file:\n%.3000s", server.Output())
		}
		if _, err := c.ApplyEnvironment(t.Context(), &forestallpb.ApplyEnvironmentRequest{Environment: &forestallpb.Environment{Id: "south", FailureDomain: []string{"loopback", "south", members[i]}}}); err != nil {
			t.Error(err)
		}
	}
}

// damage flips a bit in every copy of an environment record in the file, because some copies
// are in unused pages.
func damage(t *testing.T, path string) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Contains(b, []byte("loopback")) {
		t.Fatalf("%s has nothing to damage", path)
	}
	if err := os.WriteFile(path, bytes.ReplaceAll(b, []byte("loopback"), []byte("loopbacj")), 0o600); err != nil {
		t.Fatal(err)
	}
}
