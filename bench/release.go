package main

import (
	"context"
	"errors"
	"fmt"
	"html"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

// The releases in the demo. The second responds 20 ms slower.
const (
	good = "1.0"
	bad  = "1.1"
)

func release(c *localcluster.Cluster, version string) string {
	return filepath.Join(c.Dir, "releases", version)
}

func releases(c *localcluster.Cluster) error {
	for version, more := range map[string]string{good: "", bad: "--slower 20ms"} {
		script := fmt.Sprintf("#!/bin/sh\nexec %s/shop \"$@\" %s\n", c.Bin, more)
		if err := os.MkdirAll(release(c, version), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(release(c, version), "shop"), []byte(script), 0o755); err != nil {
			return err
		}
	}
	return nil
}

// rolloutRun holds a rollout and its clients' results.
type rolloutRun struct {
	*trafficGroup
	shares []point // percentage of the old instance's traffic that the new one received
	lasts  time.Duration
	end    *forestallpb.Operation
}

// rollOut rolls the slower release out to g with the CLI, and records it until it ends.
func rollOut(ctx context.Context, c *localcluster.Cluster, g *trafficGroup, rate int) (*rolloutRun, error) {
	r := &rolloutRun{trafficGroup: &trafficGroup{id: g.id, address: g.address}}
	fmt.Fprintf(os.Stderr, "forestall rollout start %s --artifact %s --steps 5,25,50,100\n", g.id, release(c, bad))
	if out, err := c.Command("forestall", "rollout", "start", g.id, "--artifact", release(c, bad), "--steps", "5,25,50,100", "--soak", "15s", "--yes", "--detach").CombinedOutput(); err != nil {
		return nil, fmt.Errorf("start a rollout: %w: %s", err, out)
	}
	began := time.Now()
	calls, hangUp := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		r.sendRequests(calls, began, rate)
	}()
	err := local.Until(ctx, 5*time.Minute, "the end of the rollout", func(ctx context.Context) (bool, error) {
		now, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: g.id})
		if err != nil {
			return false, err
		}
		for _, o := range now.GetOperations() {
			if o.GetKind() != "rollout" {
				continue
			}
			r.end = o
			r.shares = append(r.shares, point{time.Since(began), r.share(now.GetGroup())})
			return o.GetEndedAt() != nil, fmt.Errorf("%s: %s", o.GetState(), o.GetStep())
		}
		return false, errors.New("no rollout has started")
	})
	r.lasts = time.Since(began)
	hangUp()
	<-done
	return r, err
}

// share returns the percentage of the old instance's traffic that the new one receives.
func (r *rolloutRun) share(g *forestallpb.Group) float64 {
	weights := map[string]float64{}
	for _, e := range g.GetRoute().GetEndpoints() {
		if !e.GetDraining() {
			weights[e.GetResource()] = float64(e.GetWeight())
		}
	}
	a, b := weights[r.end.GetSource()], weights[r.end.GetDestination()]
	if b == 0 {
		return 0
	}
	return 100 * b / (a + b)
}

func (r *rolloutRun) svg() []byte {
	b := sheet(2)
	c := frame(b, 0, r.lasts, "The new release's share of one instance's traffic, and its verdicts", 100, "%")
	c.line(adaptiveColor, "", r.shares)
	line, before := 0, ""
	for _, s := range r.end.GetSteps() {
		if s.GetMessage() == before {
			continue
		}
		before = s.GetMessage()
		for i, part := range wrapText(fmt.Sprintf("%.0f s, %s: %s", s.GetEnded().AsTime().Sub(r.end.GetCreatedAt().AsTime()).Seconds(), s.GetName(), before), 125) {
			line++
			c.text(float64(left+10+20*min(i, 1)), c.top+14*line, "#222", "%s", html.EscapeString(part))
		}
	}
	late := frame(b, 1, r.lasts, "Client latency, p95 per second", 250, "ms")
	var waits []point
	for at := time.Duration(0); at < r.lasts; at += time.Second {
		p95, _ := r.between(at, at+time.Second)
		waits = append(waits, point{at, milliseconds(p95)})
	}
	late.line(adaptiveColor, "", waits)
	return late.end(10 * time.Second)
}

// wrapText splits text at spaces into lines of at most the given length, unless a word is
// longer.
func wrapText(text string, most int) (lines []string) {
	for _, word := range strings.Fields(text) {
		if n := len(lines) - 1; n >= 0 && len(lines[n])+1+len(word) <= most {
			lines[n] += " " + word
		} else {
			lines = append(lines, word)
		}
	}
	return lines
}

// check returns an error unless the release was rolled back at its first step.
func (r *rolloutRun) check() error {
	fmt.Fprintf(os.Stderr, "release %s: %s after %.0f s: %s\n", bad, r.end.GetState(), r.lasts.Seconds(), r.end.GetError())
	if r.end.GetState() != "undone" || !strings.Contains(r.end.GetError(), "at 5 %: fail: ") {
		return errors.New("a release that is 20 ms slower was not rolled back for latency at 5 %")
	}
	return nil
}
