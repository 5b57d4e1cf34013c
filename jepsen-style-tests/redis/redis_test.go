//go:build smoke

package redis

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestNewLeaderDoesNotPromoteStaleReplica(t *testing.T) {
	s := newSite(t, 3, "autonomy_for: {failover: auto}", "east", "west")
	s.cut("west", true)
	for began, ticks := time.Now(), time.Tick(250*time.Millisecond); time.Since(began) < 30*time.Second; <-ticks {
		s.check(s.add(1, 0))
	}
	s.lose("east")
	s.cut("west", false)
	wantNoPrimary := func(d time.Duration) {
		for began, ticks := time.Now(), time.Tick(time.Second); time.Since(began) < d; <-ticks {
			if n, err := s.do("SET k v", "SCARD set"); err == nil {
				t.Fatalf("a replica with %v of %d members was promoted", n, s.added)
			}
		}
	}
	wantNoPrimary(25 * time.Second)
	leader, err := s.Leader(t.Context(), "")
	s.check(err)
	t.Log(s.cli("server", "transfer", "--yes"))
	_, err = s.Leader(t.Context(), leader)
	s.check(err)
	wantNoPrimary(30 * time.Second)
	s.bringBack("east")
	s.wantMembers(s.added)
	s.awaitReplicas(1)
	s.wantKept(0)
}

// losePower adds 100 members, which one replica confirms, and loses the primary's node at once. The result
// removes those members from its append-only file, as a power cut does with appendfsync everysec.
func (s *site) losePower(node string) (truncate func()) {
	last := func() string {
		files, _ := filepath.Glob(s.hosts[node].Path("resources/*/data/*/*.incr.aof"))
		if len(files) != 1 {
			s.t.Fatalf("append-only files: %v", files)
		}
		return files[0]
	}
	before, err := os.Stat(last())
	s.check(err)
	s.check(s.add(100, 1))
	s.lose(node)
	s.lastLost = s.added - 1
	return func() { s.check(os.Truncate(last(), before.Size())) }
}

func TestReplicaReplacesPrimaryThatLostItsLastWrites(t *testing.T) {
	s := newSite(t, 1, "", "east", "west")
	truncate := s.losePower("east")
	<-time.After(10 * time.Second)
	s.bringBack("east", truncate)
	s.wantMembers(s.added)
	s.awaitReplicas(1)
	s.wantKept(0)
}

func TestRebootedReplicaReplacesPrimaryWhileAnotherIsLost(t *testing.T) {
	s := newSite(t, 1, "", "east", "west", "north")
	s.lose("north")
	<-time.After(20 * time.Second) // so that it cannot have the newest data
	truncate := s.losePower("east")
	s.lose("west")
	s.bringBack("west")
	<-time.After(15 * time.Second)
	s.bringBack("east", truncate)
	s.wantMembers(s.added)
	s.bringBack("north")
	s.awaitReplicas(2)
	s.wantKept(0)
}

func TestUnreachableReplicaKeepsTheWritesThatThePrimaryLost(t *testing.T) {
	s := newSite(t, 1, "", "east", "west")
	truncate := s.losePower("east")
	s.bringBack("east", truncate)
	s.cut("west", true)
	s.wantMembers(s.added - 100)
	s.cut("west", false)
	s.awaitReplicas(1)
	s.wantKept(1)
}

// The first restart starts the replica for the comparison, and then fails.
func TestMemoryOnlyPairRecoversFromAPowerCutAfterAFailedRestart(t *testing.T) {
	s := newSite(t, 1, "", "east", "west")
	s.apply("", `appendonly: "no", save: "1 1"`, "east", "west")
	s.check(s.add(100, 1))
	<-time.After(5 * time.Second) // for the reload and the snapshots
	saved := s.added
	s.apply("", `appendonly: "no", save: "3600 1"`, "east", "west")
	<-time.After(3 * time.Second)
	s.check(s.add(100, 1))
	<-time.After(15 * time.Second) // so that the snapshots are outdated
	s.lose("east")
	s.lose("west")
	<-time.After(15 * time.Second)
	s.bringBack("west")
	<-time.After(10 * time.Second)
	var snapshot string
	s.bringBack("east", func() {
		files, _ := filepath.Glob(s.hosts["east"].Path("resources/*/data/*.rdb"))
		if len(files) != 1 {
			t.Fatalf("snapshots: %v", files)
		}
		snapshot = files[0]
		s.check(errors.Join(os.Rename(snapshot, snapshot+".intact"), os.WriteFile(snapshot, []byte("damaged"), 0o644)))
	})
	s.until("a restart has failed", func() error {
		if out := s.cli("operation", "list", "--group", group); !strings.Contains(out, "failed") {
			return errors.New(out)
		}
		return nil
	})
	s.check(os.Rename(snapshot+".intact", snapshot))
	s.wantMembers(saved)
	s.awaitReplicas(1)
}

func TestDescribeNamesTheBufferLimitThatPreventsASynchronization(t *testing.T) {
	s := newSite(t, 1, "", "east")
	s.addNode("west")
	const limits = `client-output-buffer-limit: "replica 32kb 0 0", repl-backlog-size: 16kb, rdb-key-save-delay: "400000"`
	s.apply("", limits, "east")
	<-time.After(3 * time.Second) // for the reload
	s.apply("", limits, "east", "west")
	s.until("describe has the reason", func() error {
		_, err := s.do("SET big " + strings.Repeat("x", 100<<10))
		if out := s.cli("group", "describe", group); !strings.Contains(out, "keeps restarting") || !strings.Contains(out, "client-output-buffer-limit") {
			return errors.Join(err, errors.New(out))
		}
		return nil
	})
	t.Log(s.cli("group", "describe", group))
	s.apply("", "", "east", "west")
	s.awaitReplicas(1)
	s.wantKept(0)
}
