package secrets

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

func TestKeeperStoresReportsAndRemovesSecret(t *testing.T) {
	dir := Dir(t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		hosting, err := assignment.Decode(&forestallpb.Assignment{Resources: []*forestallpb.AssignedResource{{
			Own: true, Resource: &forestallpb.Resource{Id: "db-1", Group: "db", Role: string(forestall.RoleWriter)},
			Spec: []byte(`{"id":"db","driver":"redis","redis":{"password_file":"secret:own"}}`),
		}}})
		if err != nil {
			t.Fatal(err)
		}
		var mu sync.Mutex // guards the next line
		current, value, accepted, reported, calls := hosting, "one", "one", "", 0
		k := New(Config{
			Dir: dir, Log: slog.New(slog.DiscardHandler), Changed: func(forestall.GroupID) {},
			Assignment: func() *assignment.Assignment { mu.Lock(); defer mu.Unlock(); return current },
			Check: func(context.Context, assignment.Assigned, string) error {
				mu.Lock()
				defer mu.Unlock()
				if file, _ := os.ReadFile(dir.Path("db", "own")); string(file) != accepted+"\n" {
					return errors.New("rejected")
				}
				return nil
			},
			Sync: func(_ context.Context, r *forestallpb.SyncSecretsRequest) (*forestallpb.SyncSecretsResponse, error) {
				mu.Lock()
				defer mu.Unlock()
				if calls++; value == "" {
					return nil, forestall.ErrNoLeader
				}
				if problem, checked := r.GetSecrets()[0].GetResources()["db-1"]; checked {
					reported = string(r.GetSecrets()[0].GetSealed()) + ":" + problem
				}
				return &forestallpb.SyncSecretsResponse{Secrets: []*forestallpb.NodeSecret{{Group: "db", Name: "own", Value: value, Sealed: []byte(value)}}}, nil
			},
		})
		go k.Run(t.Context())
		version := uint64(0)
		step := func(change func(), wantFile, wantReport string) {
			t.Helper()
			mu.Lock()
			change()
			calls = 0
			mu.Unlock()
			version++
			k.Announce(version)
			time.Sleep(3 * time.Minute)
			mu.Lock()
			defer mu.Unlock()
			if file, _ := os.ReadFile(dir.Path("db", "own")); string(file) != wantFile || reported != wantReport || value != "" && calls > 3 {
				t.Fatalf("file %q and report %q after %d calls, want %q and %q", file, reported, calls, wantFile, wantReport)
			}
		}
		step(func() {}, "one\n", "one:")
		if info, err := os.Stat(dir.Path("db", "own")); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("password file: %v, %v", info, err)
		}
		step(func() { value = "two" }, "two\n", "two:rejected")
		step(func() { accepted = "two" }, "two\n", "two:")
		step(func() { value = "" }, "two\n", "two:")                           // no leader
		step(func() { current = new(assignment.Assignment) }, "two\n", "two:") // a lost assignment
		step(func() { current, _ = assignment.Decode(&forestallpb.Assignment{}) }, "", "two:")
	})
}

func TestFlippedBitNeverChangesPassword(t *testing.T) {
	dir, i := Dir(t.TempDir()), id{"db", "own"}
	for _, path := range []string{dir.Path("db", "own"), dir.recordPath(i)} {
		err := dir.save(i, record{Value: "password", Sealed: []byte("sealed")})
		data, readErr := os.ReadFile(path)
		if err = errors.Join(err, readErr); err != nil {
			t.Fatal(err)
		}
		data[len(data)/3] ^= 1
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		_, damaged := dir.load()
		if file, _ := os.ReadFile(dir.Path("db", "own")); string(file) != "password\n" || (damaged != nil) != (path == dir.recordPath(i)) {
			t.Errorf("%s: the password file has %q, error %v", path, file, damaged)
		}
	}
}
