//go:build smoke

package smoke

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/test/smoke/cluster"
)

// TestRollout does as a user would, under load: a release that is as good as a new copy of
// the old one gets all of the work; one that answers 20 ms later is found out at 5 % of it
// and taken back, with a reason in words; the way back to the first is open; and no request
// fails. Then comes one that only callers see fail, and again, with copies of their
// reads: then none of them does.
func TestRollout(t *testing.T) {
	t.Parallel()
	c := up(t, cluster.Config{Agents: map[string]string{"e1": "east", "e2": "east"}})
	releases, listen := temporary(t), port(t)
	for release, more := range map[string]string{"1.0": "", "1.1": "", "1.2": "--slower 20ms", "1.3": "--failing 0.3"} {
		script := fmt.Sprintf("#!/bin/sh\nexec %s/shop \"$@\" %s\n", programs(t), more)
		if err := os.MkdirAll(filepath.Join(releases, release), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(releases, release, "shop"), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	document := strings.Replace(shop(t, "shop", listen, "e1", "autonomy: auto, drain_timeout: 3s"), programs(t)+"/shop", `"${artifact}/shop"`, 1)
	document = strings.Replace(document, `"${data}"]`, `"${data}", --source, "${source}"]
  artifact: `+releases+`/1.0
  ready: {path: /ready, body: ready}
  drain: {method: POST, path: /drain, timeout: 3s}`, 1)
	old := serve(t, c, listen, document)
	finish := load(t, c.Dir, listen)

	start := func(release string, more ...string) (said string, err error) {
		args := append([]string{"rollout", "start", "shop", "--artifact", filepath.Join(releases, release), "--steps", "5,50,100", "--soak", "15s", "--yes", "--timeout", "5m"}, more...)
		out, err := c.Command("forestall", args...).CombinedOutput()
		t.Logf("release %s: %v\n%s", release, err, out)
		return string(out), err
	}
	gate := &gate{t: t, c: c}
	asked := httptest.NewServer(gate)
	defer asked.Close()
	if _, err := start("1.1", "--baseline", "--gate", asked.URL+"/go"); err != nil {
		t.Fatal("a release that is no worse was not rolled out")
	}
	if want := []string{"50 closed", "50 open", "100 closed", "100 open"}; !slices.Equal(gate.answered, want) {
		t.Errorf("the gate was asked %v, and was to be %v", gate.answered, want)
	}
	now, err := c.UntilServing(t.Context(), 10*time.Second, "shop")
	if err != nil || now.GetId() == old.GetId() || now.GetArtifact() != releases+"/1.1" {
		t.Fatalf("%s of %s has the work, %v", now.GetId(), now.GetArtifact(), err)
	}
	before := route(t, c)

	if said, err := start("1.2", "--baseline"); err == nil || !strings.Contains(said, "at 5 %: fail: ") || !strings.Contains(said, "on the old release") || !strings.Contains(said, "; compared with shop-3-base") {
		t.Error("a release that answers 20 ms later than a new copy of the old one was not taken back at 5 % for that")
	}
	if after := route(t, c); after != before {
		t.Errorf("the weights are %s, before they were %s", after, before)
	}
	if err := local.Until(t.Context(), 10*time.Second, "end of what was taken back, and of its baseline", func(context.Context) (bool, error) {
		running := local.Workloads(c.Dir, "shop")
		return len(running) <= 2, fmt.Errorf("%v run", running) // the good one, and the first, which is kept
	}); err != nil {
		t.Error(err)
	}
	for _, format := range []string{"table", "json"} {
		if status := must(t, c.Command("forestall", "rollout", "status", "shop", "-o", format)); !strings.Contains(status, "at 5 %: fail: ") || !strings.Contains(status, "shop-3-base") {
			t.Errorf("the status does not say why, or beside what: %s", status)
		}
	}
	for _, to := range []string{"", old.GetId(), ""} { // the newest rollout ended by itself, so where to go must be said
		out, err := c.Command("forestall", "rollout", "undo", "shop", "--yes", "--to", to).CombinedOutput()
		if refused := strings.Contains(string(out), "already rolled back"); refused != (to == "") || refused != (err != nil) {
			t.Errorf("undo to %q: %v\n%s", to, err, out)
		}
	}
	if now, err := c.UntilServing(t.Context(), 10*time.Second, "shop"); err != nil || now.GetId() != old.GetId() {
		t.Errorf("%s has the work after the way back to %s, %v", now.GetId(), old.GetId(), err)
	}
	if got := finish(); got.Failed > 0 || got.Lost > 0 || got.OK == 0 {
		t.Errorf("of %d requests %d were answered, %d failed and %d acknowledged items are lost: %s", got.Sent, got.OK, got.Failed, got.Lost, got.Error)
	}

	finish = load(t, c.Dir, listen)
	if said, err := start("1.3"); err == nil || !strings.Contains(said, "requests through the routers fail") {
		t.Error("a release that fails callers, and no probe, was not taken back for that")
	}
	finish()

	if _, err := c.Apply(t.Context(), strings.Replace(document, "listen: {", "listen: {protocol: http, ", 1)); err != nil {
		t.Fatal(err)
	}
	finish = load(t, c.Dir, listen)
	if said, err := start("1.3", "--mirror", "1m"); err == nil || !strings.Contains(said, "at 0 %: fail: ") || !strings.Contains(said, "mirrored requests fail") {
		t.Error("a release that fails was not taken back by copies alone")
	}
	if got := finish(); got.Failed > 0 || got.OK == 0 {
		t.Errorf("of %d requests %d were answered and %d failed, though the bad release had copies only: %s", got.Sent, got.OK, got.Failed, got.Error)
	}
}

// gate lets a step of the shop's rollout begin once the rollout's status says that the
// gate is closed, and why.
type gate struct {
	t        *testing.T
	c        *cluster.Cluster
	answered []string // one connection at a time asks
}

func (g *gate) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	percent := r.FormValue("percent")
	if work := route(g.t, g.c); strings.Contains(work, "="+percent+" ") || r.FormValue("group") != "shop" || !strings.HasSuffix(r.FormValue("artifact"), "/1.1") {
		g.t.Errorf("asked by %s, and the weights are %s", r.URL, work)
	}
	if status := must(g.t, g.c.Command("forestall", "rollout", "status", "shop")); !strings.Contains(status, "status 503 instead of 2xx") || !strings.Contains(status, "no room for "+percent) {
		g.answered = append(g.answered, percent+" closed")
		http.Error(w, "no room for "+percent, http.StatusServiceUnavailable)
		return
	}
	g.answered = append(g.answered, percent+" open")
}

// route is who has how much of the shop's work.
func route(t *testing.T, c *cluster.Cluster) string {
	t.Helper()
	r, err := c.GetGroup(t.Context(), &forestallpb.GetGroupRequest{Id: "shop"})
	if err != nil {
		t.Fatal(err)
	}
	var parts []string
	for _, e := range r.GetGroup().GetRoute().GetEndpoints() {
		parts = append(parts, fmt.Sprintf("%s=%d %t", e.GetResource(), e.GetWeight(), e.GetDraining()))
	}
	return strings.Join(parts, " ")
}
