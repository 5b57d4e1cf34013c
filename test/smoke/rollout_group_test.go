//go:build smoke

package smoke

import (
	"context"
	"fmt"
	"net"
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

// TestGroupRollout replaces three instances under load: for a release, for its undo, and for a
// bad and a good change of the spec. No request may fail.
func TestGroupRollout(t *testing.T) {
	parallelUnderLoad(t)
	c := up(t, localcluster.Config{Agents: map[string]string{"e1": "east", "e2": "east"}})
	dir, listen := tempDir(t), port(t)
	for _, release := range []string{"1.0", "1.1"} {
		script := fmt.Sprintf("#!/bin/sh\n[ $MODE = bad ] && exit 1\nmkdir -p \"$5\"\necho %s $MODE > \"$5.started\"\nexec %s/shop \"$@\"\n", release, programs(t))
		if err := os.WriteFile(filepath.Join(dir, release), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	apply := func(mode string) (string, error) {
		cmd := c.Command("forestall", "group", "apply", "-f", "-", "--wait", "--timeout", "3m")
		cmd.Stdin = strings.NewReader(strings.NewReplacer(programs(t)+"/shop", `"${artifact}"`,
			`"${data}"]`, fmt.Sprintf("\"%s/${resource}\"]\n  artifact: %[1]s/1.0\n  env: {MODE: %s}\ninstances: 3", dir, mode),
		).Replace(shop(t, "shop", listen, "e1", "autonomy: auto, prediction: off, drain_timeout: 3s")))
		out, err := cmd.CombinedOutput()
		t.Logf("%s", out)
		return string(out), err
	}
	rollout := func(verb string, flags ...string) {
		t.Helper()
		if out, err := c.Command("forestall", append([]string{"rollout", verb, "shop", "--yes", "--timeout", "3m"}, flags...)...).CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
	}
	wantAll := func(want string) {
		t.Helper()
		r, err := c.GetGroup(t.Context(), &forestallpb.GetGroupRequest{Id: "shop"})
		got := ""
		for _, e := range r.GetGroup().GetRoute().GetEndpoints() {
			started, _ := os.ReadFile(filepath.Join(dir, e.GetResource()+".started"))
			got += string(started)
		}
		if got != strings.Repeat(want+"\n", 3) {
			t.Fatalf("want three instances of %q, got %q, %v", want, got, err)
		}
	}
	if _, err := apply("first"); err != nil {
		t.Fatal(err)
	}
	wantAll("1.0 first")
	finish := load(t, c.Dir, listen)

	rollout("start", "--artifact", dir+"/1.1", "--steps", "100", "--soak", "1s")
	wantAll("1.1 first")
	status := must(t, c.Command("forestall", "rollout", "status", "shop"))
	if t.Log(status); !strings.Contains(status, "3 of 3 instances updated") {
		t.Error("the status lacks the progress")
	}
	wantOthersStopped := func() {
		t.Helper()
		if err := local.Until(t.Context(), 20*time.Second, "the replaced instances to stop", func(ctx context.Context) (bool, error) {
			r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: "shop"})
			return err == nil && !slices.ContainsFunc(r.GetGroup().GetResources(), func(m *forestallpb.Resource) bool {
				conn, err := net.Dial("tcp", m.GetAddress())
				return err == nil && conn.Close() == nil && m.GetPhase() == "quarantine"
			}), err
		}); err != nil {
			t.Fatal(err)
		}
	}
	wantOthersStopped()
	rollout("undo")
	wantAll("1.0 first")
	wantOthersStopped()
	if out, err := apply("bad"); err == nil || !strings.Contains(out, "rolled back") {
		t.Error("the bad change was not reported")
	}
	wantAll("1.0 first")
	if _, err := apply("second"); err != nil {
		t.Error(err)
	}
	wantAll("1.0 second")
	got := finish()
	if t.Logf("%d of %d requests failed", got.Failed, got.Sent); got.Failed > 0 || got.OK == 0 {
		t.Error(got.Error)
	}

	dirs, _ := filepath.Glob(filepath.Join(c.Dir, "e?/resources/*/data"))
	for _, data := range dirs {
		_ = os.WriteFile(filepath.Join(data, "app.db"), nil, 0o600) // an old instance may just have been removed
	}
	if err := local.Until(t.Context(), 20*time.Second, "a restart in place for instances with files", func(context.Context) (bool, error) {
		out, err := c.Command("forestall", "group", "restart", "shop", "--dry-run").CombinedOutput()
		return strings.Contains(string(out), "restart every resource"), err
	}); err != nil {
		t.Error(err)
	}
}
