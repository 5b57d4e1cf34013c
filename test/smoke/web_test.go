//go:build smoke && web

package smoke

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

// startSite runs two instances of nginx with PHP-FPM, and requests their page five times a second with a
// timeout of 5 s. It returns the directory of the instances.
func startSite(t *testing.T, c *localcluster.Cluster, id string) string {
	script, err := filepath.Abs("testdata/php-site.sh")
	dir, listen := filepath.Join(c.Dir, id), port(t)
	if err == nil {
		_, err = c.Apply(t.Context(), fmt.Sprintf(`{schema: forestall.group/v1, id: %s, kind: service, driver: process, writer_policy: multi, home: east, instances: 2,
process: {command: [%s, "${address}", "%s/${resource}", "${artifact}"], artifact: first}, probes: [{name: page, type: http, http: {path: /health.php}}],
listen: {address: %q, protocol: http, nodes: [e1]}, policy: {autonomy: auto, prediction: "off", drain_timeout: 5s}}`, id, script, dir, listen))
	}
	if err == nil {
		err = local.Until(t.Context(), time.Minute, "two instances", func(ctx context.Context) (bool, error) {
			r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: id})
			return len(r.GetGroup().GetRoute().GetEndpoints()) == 2 && r.GetGroup().GetOperation() == "", err
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { must(t, c.Command("forestall", "group", "delete", id, "--stop", "--yes")) }) // nginx hides from the cluster's cleanup
	go func() {
		for client, tick := (&http.Client{Timeout: 5 * time.Second}), time.Tick(time.Second/5); t.Context().Err() == nil; <-tick {
			go func() {
				if res, err := client.Get("http://" + listen + "/index.php"); err == nil {
					_, _ = io.Copy(io.Discard, res.Body)
					_ = res.Body.Close()
				}
			}()
		}
	}()
	return dir
}

func TestWebSiteIsJudgedByItsClients(t *testing.T) {
	c := up(t, localcluster.Config{Agents: map[string]string{"e1": "east", "e2": "east", "e3": "east"}})
	for release, want := range map[string]string{"good": "latency +pass", "slow": "latency +fail", "hang": "unanswered +fail", "missing": "4xx +fail"} {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			startSite(t, c, release)
			_, err := c.Command("forestall", "rollout", "start", release, "--artifact", release, "--soak", "10s", "--yes").CombinedOutput()
			status := must(t, c.Command("forestall", "rollout", "status", release))
			if t.Log(status); (err == nil) != (release == "good") || !regexp.MustCompile("\n"+want).MatchString(status) {
				t.Errorf("want %q; the rollout ended with %v", want, err)
			}
		})
	}
	t.Run("charts", func(t *testing.T) {
		t.Parallel()
		if err := os.WriteFile(filepath.Join(startSite(t, c, "leak"), "hang"), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := local.Until(t.Context(), time.Minute, "the lost requests in the history", func(ctx context.Context) (bool, error) {
			r, err := c.Console.GetHistory(ctx, &forestallpb.GetHistoryRequest{Group: "leak"})
			rates := map[string]float32{}
			for _, s := range r.GetSeries() {
				rates[s.GetSignal()] += s.GetValues()[len(s.GetValues())-1]
			}
			return rates["router.errors"] > 4 && rates["router.unanswered"] > 4 && rates["router.stalled"] > 10, err
		}); err != nil {
			t.Error(err)
		}
		t.Log(must(t, c.Command("forestall", "group", "describe", "leak")))
	})
}
