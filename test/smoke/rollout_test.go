//go:build smoke

package smoke

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

// TestRollout runs rollouts under load. A release that matches its baseline receives all
// traffic. A release that is 20 ms slower is rolled back at 5 %, with an explanation. Undoing
// the first rollout works, and no request fails up to here. Finally, a release that fails
// requests but passes its probes is rolled back twice: once under real traffic, and once with
// mirrored requests, which no client notices.
func TestRollout(t *testing.T) {
	parallelUnderLoad(t)
	c := up(t, localcluster.Config{Agents: map[string]string{"e1": "east", "e2": "east"}})
	releases, listen := tempDir(t), port(t)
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

	start := func(release string, more ...string) (output string, err error) {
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
		t.Errorf("the approval check returned %v, want %v", gate.answered, want)
	}
	now, err := c.UntilServing(t.Context(), 10*time.Second, "shop")
	if err != nil || now.GetId() == old.GetId() || now.GetArtifact() != releases+"/1.1" {
		t.Fatalf("%s of %s is active, %v", now.GetId(), now.GetArtifact(), err)
	}
	before := route(t, c)

	// The probes and the clients both measure the delay. Which of the two tests is significant first depends on the machine's load.
	slower := regexp.MustCompile(`at 5 %: fail: (probe work takes .* on the old release.*; compared with shop-3-base|client requests take .* on the other instances)`)
	output, err := start("1.2", "--baseline")
	if err == nil || !slower.MatchString(output) {
		t.Error("a release that is 20 ms slower than its baseline was not rolled back for latency at 5 %")
	}
	if !regexp.MustCompile(`(?m)^probe work latency +(fail|inconclusive) +p50 .* of \d+ +p50 .* of \d+`).MatchString(output) {
		t.Error("the probes passed the slower release, or did not compare it with its baseline")
	}
	if after := route(t, c); after != before {
		t.Errorf("the weights are %s, before they were %s", after, before)
	}
	if err := local.Until(t.Context(), 10*time.Second, "exit of the rolled-back release and its baseline", func(context.Context) (bool, error) {
		running := local.Workloads(c.Dir, "shop")
		return len(running) <= 2, fmt.Errorf("%v run", running) // the good release, and the first one, which is kept for undo
	}); err != nil {
		t.Error(err)
	}
	for _, format := range []string{"table", "json"} {
		if status := must(t, c.Command("forestall", "rollout", "status", "shop", "-o", format)); !strings.Contains(status, "at 5 %: fail: ") || !strings.Contains(status, "shop-3-base") {
			t.Errorf("the status lacks the reason or the baseline: %s", status)
		}
	}
	for _, to := range []string{"", old.GetId(), ""} { // the latest rollout was rolled back automatically, so undo needs a target
		out, err := c.Command("forestall", "rollout", "undo", "shop", "--yes", "--to", to).CombinedOutput()
		if refused := strings.Contains(string(out), "already rolled back"); refused != (to == "") || refused != (err != nil) {
			t.Errorf("undo to %q: %v\n%s", to, err, out)
		}
	}
	if now, err := c.UntilServing(t.Context(), 10*time.Second, "shop"); err != nil || now.GetId() != old.GetId() {
		t.Errorf("%s is active after the undo to %s, %v", now.GetId(), old.GetId(), err)
	}
	if got := finish(); got.Failed > 0 || got.Lost > 0 || got.OK == 0 {
		t.Errorf("of %d requests %d were answered, %d failed and %d acknowledged items are lost: %s", got.Sent, got.OK, got.Failed, got.Lost, got.Error)
	}

	finish = load(t, c.Dir, listen)
	if output, err := start("1.3"); err == nil || !strings.Contains(output, "client requests failed") {
		t.Error("a release that fails requests but passes its probes was not rolled back for errors")
	}
	finish()

	if _, err := c.Apply(t.Context(), strings.Replace(document, "listen: {", "listen: {protocol: http, ", 1)); err != nil {
		t.Fatal(err)
	}
	finish = load(t, c.Dir, listen)
	if output, err := start("1.3", "--mirror", "1m"); err == nil || !strings.Contains(output, "at 0 %: fail: ") || !strings.Contains(output, "mirrored requests fail") {
		t.Error("a failing release was not rolled back on mirrored requests")
	}
	if got := finish(); got.Failed > 0 || got.OK == 0 {
		t.Errorf("of %d requests %d were answered and %d failed, although the bad release received only mirrored requests: %s", got.Sent, got.OK, got.Failed, got.Error)
	}
}

// gate is an approval check for the shop's rollout. It approves a step once the rollout's
// status shows the previous rejection and its reason.
type gate struct {
	t        *testing.T
	c        *localcluster.Cluster
	answered []string // requests arrive one at a time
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

// route returns the weight and drain state of each of the shop's endpoints.
func route(t *testing.T, c *localcluster.Cluster) string {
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

var underLoad sync.Mutex

// parallelUnderLoad is like t.Parallel, but its callers take turns. Two of them saturate two cores, and a third test then
// starves the agents.
func parallelUnderLoad(t *testing.T) {
	t.Parallel()
	underLoad.Lock()
	t.Cleanup(underLoad.Unlock)
}
