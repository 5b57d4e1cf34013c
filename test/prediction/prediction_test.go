//go:build smoke

// Package prediction tests scoring models on a live cluster.
package prediction

import (
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"log"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/testdir"
)

func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == "serve" {
		log.Fatal(serve(os.Args[2]))
	}
	m.Run()
}

// serve is the workload. GET /fill/NAME makes a gauge rise to its limit. A full cache is
// harmless, and a full queue is fatal.
func serve(address string) error {
	const fillTime = 24 * time.Second
	var began sync.Map
	http.HandleFunc("/fill/{name}", func(_ http.ResponseWriter, r *http.Request) {
		if began.Store(r.PathValue("name"), time.Now()); r.PathValue("name") == "queue" {
			time.AfterFunc(fillTime+12*time.Second, func() { os.Exit(1) }) // a busy agent misses scrapes
		}
	})
	http.HandleFunc("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		for _, name := range []string{"cache", "queue"} {
			level := 0.0
			if at, filling := began.Load(name); filling {
				level = min(100, 100*float64(time.Since(at.(time.Time)))/float64(fillTime))
			}
			fmt.Fprintln(w, name, level)
		}
	})
	return http.ListenAndServe(address, nil)
}

const spec = `schema: forestall.group/v1
id: %s
kind: service
driver: process
writer_policy: multi
home: east
process: {command: [%q, serve, "${address}"]}
metrics: {path: /metrics, limits: [{metric: cache, limit: 100}, {metric: queue, limit: 100}]}
probes: [{name: port, type: tcp, interval: 4s, timeout: 4s}]
caller_timeout: 30s
policy: {horizon: %s}
`

type fixture struct {
	*localcluster.Cluster
	t *testing.T
}

func (f fixture) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func start(t *testing.T) fixture {
	f := fixture{t: t}
	bin, err := filepath.Abs("../../bin")
	f.check(err)
	dir := testdir.New(t, "prediction")
	f.Cluster, err = localcluster.Up(t.Context(), localcluster.Config{Bin: bin, Dir: dir, Agents: map[string]string{"east-1": "east"}, More: map[string]string{"east-1": "record: 1h\nslots: 64\n"}})
	t.Cleanup(f.Down)
	f.check(err)
	return f
}

func (f fixture) cli(args ...string) string {
	f.t.Helper()
	out, err := f.Command("forestall", args...).CombinedOutput()
	f.t.Logf("$ forestall %s\n%s", strings.Join(args, " "), out)
	f.check(err)
	return string(out)
}

func (f fixture) until(what string, done func(context.Context) (bool, error)) {
	f.t.Helper()
	f.check(local.Until(f.t.Context(), 4*time.Minute, what, done))
}

// fill starts n groups and fills one gauge of each.
func (f fixture) fill(prefix, gauge, horizon string, n int) {
	self, err := os.Executable()
	f.check(err)
	var groups errgroup.Group
	groups.SetLimit(4)
	for i := range n {
		groups.Go(func() error {
			id := fmt.Sprint(prefix, gauge, i)
			r, err := f.Apply(f.t.Context(), fmt.Sprintf(spec, id, self, horizon))
			if errors.Is(err, context.DeadlineExceeded) { // Apply waits only half a minute
				r, err = f.UntilServing(f.t.Context(), 3*time.Minute, id)
			}
			if err != nil {
				return err
			}
			response, err := http.Get("http://" + r.GetAddress() + "/fill/" + gauge)
			if err != nil {
				return err
			}
			return response.Body.Close()
		})
	}
	f.check(groups.Wait())
}

func (f fixture) score(ctx context.Context, resource string) (*forestallpb.FailureScore, error) {
	r, err := f.GetResource(ctx, &forestallpb.GetResourceRequest{Id: resource})
	return r.GetScore(), err
}

func TestBacktestReproducesLiveScores(t *testing.T) {
	f := start(t)
	f.fill("", "cache", "10m", 1)
	live := map[time.Time]float64{}
	f.until("the limit", func(ctx context.Context) (bool, error) {
		s, err := f.score(ctx, "cache0-1")
		if err != nil || !strings.HasPrefix(s.GetModel(), "trained/") || len(s.GetWhy()) == 0 {
			return false, err
		}
		full := strings.Contains(s.GetWhy()[0].GetReason(), "at its limit")
		if !full {
			live[s.GetAt().AsTime()] = s.GetPercent()
		}
		return full, nil
	})
	f.Agents["east-1"].Stop(time.Minute)
	out := t.TempDir()
	f.cli("backtest", "--data", f.Dir+"/east-1/recordings", "--out", out)
	file, err := os.Open(out + "/recording/cache0-1.csv")
	f.check(err)
	defer file.Close()
	rows, err := csv.NewReader(file).ReadAll()
	f.check(err)
	replayed := map[string]float64{}
	for _, row := range rows[1:] {
		replayed[row[0]], err = strconv.ParseFloat(row[1], 64)
		f.check(err)
	}
	// The leader and the backtest score at different instants of each second. A probe can
	// arrive between the two, so a few scores may have no counterpart.
	same, distinct := 0, map[float64]bool{}
	for at, percent := range live {
		difference := math.Inf(1)
		for second := at.Unix() - 1; second <= at.Unix()+1; second++ {
			difference = min(difference, math.Abs(replayed[fmt.Sprint(second)]-percent))
		}
		if difference == 0 {
			same, distinct[percent] = same+1, true
		}
	}
	t.Logf("%d of %d live scores are identical in the backtest, with %d distinct values", same, len(live), len(distinct))
	if len(distinct) < 4 || same < len(live)*3/4 {
		t.Errorf("live: %v\nbacktest: %v", live, rows)
	}
}

func TestTrainShadowAndPromote(t *testing.T) {
	if testing.Short() {
		t.Skip("takes three minutes")
	}
	f := start(t)
	outcomes := func(right, wrong int) {
		f.until("outcomes", func(ctx context.Context) (bool, error) {
			time.Sleep(time.Second)
			r, err := f.ListModels(ctx, &forestallpb.ListModelsRequest{})
			for _, m := range r.GetModels() {
				if tally := m.GetTally(); m.GetStanding() == "acts" {
					if int(tally.GetFailures()) >= right && int(tally.GetFalse()) >= wrong {
						return true, nil
					}
					err = fmt.Errorf("%v", tally)
				}
			}
			return false, err
		})
	}
	f.fill("old", "cache", "15s", 8)
	f.fill("old", "queue", "15s", 3)
	outcomes(3, 8)
	version := regexp.MustCompile(`trained/\w+`).FindString(f.cli("model", "train", "--out", f.Dir+"/ours.json"))
	if out, err := f.Command("forestall", "model", "promote", version).CombinedOutput(); err == nil {
		t.Fatalf("a model without a record was promoted: %s", out)
	}
	f.until("a low shadow score beside a high score", func(ctx context.Context) (bool, error) {
		s, err := f.score(ctx, "oldcache0-1")
		return s.GetPercent() > 80 && s.GetShadow().GetModel() == version && s.GetShadow().GetPercent() < 40, err
	})

	f.fill("new", "cache", "15s", 8)
	f.fill("new", "queue", "15s", 24)
	outcomes(27, 16)
	f.cli("model", "list")
	scoredBy := func(model string, high bool) {
		f.until("a score from "+model, func(ctx context.Context) (bool, error) {
			s, err := f.score(ctx, "newcache0-1")
			return s.GetModel() == model && s.GetPercent() >= 40 == high, err
		})
	}
	f.cli("model", "promote", version)
	scoredBy(version, false)
	f.cli("model", "use", "baseline/1")
	scoredBy("baseline/1", true)
	f.cli("backtest", "--data", f.Dir+"/east-1/recordings", "--scorer", f.Dir+"/ours.json", "--out", t.TempDir())
}
