package canary

import (
	"cmp"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/traffic"
)

var rollouts = flag.Int("rollouts", 100, "number of simulated rollouts per scenario")

// The simulated rollout has three steps of 100 s. Each second has one probe per release and
// 200 requests, split between the releases by the step's traffic share.
const (
	stepLasts = 100
	probes    = 1
	requests  = 200
)

var steps = []float64{0.05, 0.25, 0.5}

// second holds one second of measurements of the baseline or the canary.
type second struct {
	took  []float64 // seconds
	count Count
	scale float64 // of all latencies
}

// scenario describes a simulated rollout: the baseline's latency, the canary's slowdown, and
// its error rate above the common one of 0.1 %.
type scenario struct {
	name   string
	worse  bool
	takes  func(r *rand.Rand) float64
	load   func(r *rand.Rand, at int, last float64) float64 // latency factor on both sides; normally 1
	slower float64
	errors float64
	bursts bool    // each host has its own slow moments
	cold   float64 // the canary's initial extra latency as a ratio, which falls to a third each minute
	beside bool    // the baseline has the same cold start
	later  int     // seconds until the regression begins
}

func usual(r *rand.Rand) float64 { return 0.05 * math.Exp(0.5*r.NormFloat64()) }

// heavy returns a random latency. One in twenty comes from a heavy tail with infinite
// variance.
func heavy(r *rand.Rand) float64 {
	if r.Float64() < 0.05 {
		return 0.05 * math.Pow(1-r.Float64(), -1/1.2)
	}
	return usual(r)
}

// sharp returns a nearly constant latency, so that even a tiny difference between releases is
// detectable.
func sharp(r *rand.Rand) float64 { return 0.05 * math.Exp(0.02*r.NormFloat64()) }

func steady(*rand.Rand, int, float64) float64 { return 1 }

// busier triples the load during the rollout, with bursts of about half a minute.
func busier(r *rand.Rand, at int, last float64) float64 {
	trend := func(at int) float64 { return 1 + 2*float64(at)/float64(stepLasts*len(steps)) }
	return trend(at) * math.Exp(0.97*math.Log(last/trend(at-1))+0.08*r.NormFloat64())
}

var scenarios = []scenario{
	{"no worse", false, usual, steady, 1, 0, false, 0, false, 0},
	{"no worse, heavy tails", false, heavy, steady, 1, 0, false, 0, false, 0},
	{"no worse, drifting baseline", false, usual, busier, 1, 0, false, 0, false, 0},
	{"no worse, on a host 3 % slower", false, sharp, steady, 1.03, 0, false, 0, false, 0},
	{"no worse, each host slow now and then", false, usual, steady, 1, 0, true, 0, false, 0},
	{"1.2 x latency", true, usual, steady, 1.2, 0, false, 0, false, 0},
	{"1.2 x latency, heavy tails", true, heavy, steady, 1.2, 0, false, 0, false, 0},
	{"1.2 x latency, drifting baseline", true, usual, busier, 1.2, 0, false, 0, false, 0},
	{"2 x latency", true, usual, steady, 2, 0, false, 0, false, 0},
	{"2 x latency, from 50 % on", true, usual, steady, 2, 0, false, 0, false, 2 * stepLasts},
	{"the same, of answers that hardly vary", true, sharp, steady, 2, 0, false, 0, false, 2 * stepLasts},
	{"1 % more errors", true, usual, steady, 1, 0.01, false, 0, false, 0},
	{"10 % more errors", true, usual, steady, 1, 0.1, false, 0, false, 0},
	{"no worse, 2 x latency at first", true, usual, steady, 1, 0, false, 1, false, 0}, // indistinguishable from a regression
	{"the same, beside a baseline", false, usual, steady, 1, 0, false, 1, true, 0},
}

// failing draws the number of failures in n requests, from the gaps between failures.
func failing(r *rand.Rand, n int, rate float64) (k uint64) {
	for i := 0; ; k++ {
		if i += 1 + int(r.ExpFloat64()/-math.Log1p(-rate)); i > n {
			return k
		}
	}
}

// simulatedRollout generates the measurements of one rollout on demand, for the canary
// analysis under test.
type simulatedRollout struct {
	scenario
	r    *rand.Rand
	at   int
	load float64
	slow [2]bool // each side, in a burst

	routers   *rand.Rand // for what only Forestall measures
	latencies []float64  // drawn in advance, for speed
}

// burst returns the current slowdown of a host that is slow for 5 s about every 50 s.
func (p *simulatedRollout) burst(side int) float64 {
	if !p.bursts {
		return 1
	}
	if p.slow[side] = p.r.Float64() < map[bool]float64{false: 0.022, true: 0.8}[p.slow[side]]; p.slow[side] {
		return 3
	}
	return 1
}

// second simulates the next second for the baseline and the canary. share is the canary's
// share of the requests.
func (p *simulatedRollout) second(share float64) (base, canary second) {
	side := func(n int, slower, errors float64) second {
		s := second{count: Count{uint64(n), failing(p.r, n, 0.001+errors)}, scale: p.load * slower}
		for range probes {
			s.took = append(s.took, p.takes(p.r)*p.load*slower)
		}
		return s
	}
	p.load = p.scenario.load(p.r, p.at, p.load)
	young, old := 1+p.cold*math.Exp(-float64(p.at)/60), 1.0
	if p.beside {
		old = young
	}
	slower, errors := p.slower, p.errors
	if p.at < p.later {
		slower, errors = 1, 0
	}
	p.at++
	n := int(requests * share)
	return side(requests-n, old*p.burst(0), 0), side(n, young*slower*p.burst(1), errors)
}

// clients returns what the routers report of a second. One request in fifty gets a 4xx.
func (p *simulatedRollout) clients(s second) traffic.Counts {
	n := int(s.count.Total)
	c := traffic.Counts{Total: s.count.Total, Errors: s.count.Failed, Served: s.count.Total - s.count.Failed, Rejected: failing(p.routers, n, 0.02)}
	for _, took := range p.latencies[p.routers.IntN(len(p.latencies)-n):][:n] {
		c.Durations.Add(time.Duration(took * s.scale * 1e9))
	}
	return c
}

// step returns the stepLasts seconds of one rollout step.
func (p *simulatedRollout) step(share float64) (base, canary []second) {
	for range stepLasts {
		b, c := p.second(share)
		base, canary = append(base, b), append(canary, c)
	}
	return base, canary
}

// method is a canary analysis. judge runs a rollout, and returns true to roll it back.
type method struct {
	name  string
	judge func(*simulatedRollout) bool
}

var methods = []method{{"Forestall", ours}, {"Kayenta", kayenta}, {"Flagger", flagger}}

// ours is Forestall's canary analysis, as server/operation runs it: a step continues until it
// passes, and an inconclusive step is rolled back after twice its duration plus a minute.
func ours(p *simulatedRollout) bool {
	t := Trial{Points: []*Points{{Metric: Metric{Name: "an answer takes", Least: 30}}}}
	clients, limits := traffic.Comparison{MaxErrors: 0.01, Release: true}, Default()
	limits.Others = 1
	for _, share := range steps {
		t.More()
		clients.NextStep()
		for lasted := 1; ; lasted++ {
			base, canary := p.second(share)
			t.Points[0].Add(base.took, canary.took)
			others := p.clients(base)
			clients.Add(traffic.Sample{At: time.Unix(int64(p.at), 0), Canary: p.clients(canary), Others: others, Peers: others, HasPeers: true})
			v := min(t.Result(limits), clients.Result())
			if v == forestall.Fail || v == forestall.Inconclusive && lasted > 2*stepLasts+60 {
				return true
			}
			if v == forestall.Pass && lasted >= stepLasts {
				break
			}
		}
	}
	return false
}

// kayenta implements the default canary judge in Spinnaker's documentation. At the end of each
// run (here a rollout step), it compares each metric's series of at least 50 points with a
// nonparametric test (here Mann-Whitney at 98 %). A run fails if less than 75 % of the metrics
// pass, or less than 95 % in the last run. See spinnaker.io/docs/guides/user/canary/judge and
// .../canary/best-practices.
func kayenta(p *simulatedRollout) bool {
	const each = 2 // seconds: 50 points a run
	series := func(side []second, of func([]second) float64) (out []float64) {
		for s := range slices.Chunk(side, each) {
			out = append(out, of(s))
		}
		return out
	}
	latency := func(s []second) float64 {
		sum := 0.0
		for _, x := range s {
			for _, v := range x.took {
				sum += v
			}
		}
		return sum / float64(probes*len(s))
	}
	for i, share := range steps {
		base, canary := p.step(share)
		pass := 0.0
		for _, of := range []func([]second) float64{latency, failed} {
			if z := mannWhitney(series(base, of), series(canary, of)); z < 2.326 { // the 99th percentile: high or low in 2 %
				pass += 50
			}
		}
		if pass < 75 || i == len(steps)-1 && pass < 95 {
			return true
		}
	}
	return false
}

func failed(s []second) float64 {
	var c Count
	for _, x := range s {
		c.Total, c.Failed = c.Total+x.count.Total, c.Failed+x.count.Failed
	}
	return c.rate()
}

// mannWhitney returns the z-score of the Mann-Whitney U test, corrected for ties. It is
// positive if b tends to be higher than a.
func mannWhitney(a, b []float64) float64 {
	type point struct {
		v   float64
		isB bool
	}
	var all []point
	for _, v := range a {
		all = append(all, point{v, false})
	}
	for _, v := range b {
		all = append(all, point{v, true})
	}
	slices.SortFunc(all, func(x, y point) int { return cmp.Compare(x.v, y.v) })
	ranks, ties := 0.0, 0.0
	for i := 0; i < len(all); {
		j := i
		for j < len(all) && all[j].v == all[i].v {
			j++
		}
		for _, p := range all[i:j] {
			if p.isB {
				ranks += float64(i+j+1) / 2
			}
		}
		ties += math.Pow(float64(j-i), 3) - float64(j-i)
		i = j
	}
	n, m := float64(len(a)), float64(len(b))
	u := ranks - m*(m+1)/2
	deviation := math.Sqrt(n * m / 12 * (n + m + 1 - ties/((n+m)*(n+m-1))))
	if deviation == 0 {
		return 0
	}
	return (u - n*m/2) / deviation
}

// flagger implements the analysis in the examples of Flagger's documentation. It checks only
// the canary, here every 30 s: at least 99 % of requests must succeed, and their p99 latency
// must be at most 500 ms. It rolls back after 5 failed checks. docs.flagger.app/usage/metrics
// and .../how-it-works
func flagger(p *simulatedRollout) bool {
	const interval, threshold = 30, 5
	bad := 0
	var asked []second
	for at := range stepLasts * len(steps) {
		_, canary := p.second(steps[at/stepLasts])
		if asked = append(asked, canary); len(asked) < interval {
			continue
		}
		var took []float64
		for _, s := range asked {
			took = append(took, s.took...)
		}
		slices.Sort(took)
		if failed(asked) > 0.01 || took[len(took)*99/100] > 0.5 {
			bad++
		}
		if bad == threshold {
			return true
		}
		asked = nil
	}
	return false
}

// TestCompareCanaryAnalysisMethods prints the share of rollbacks and the median time to a rollback, for each scenario
// and method. `make bench-canary` runs 10 000 rollouts of each.
func TestCompareCanaryAnalysisMethods(t *testing.T) {
	rows := make([]string, len(scenarios))
	t.Run("scenarios", func(t *testing.T) {
		for i, w := range scenarios {
			t.Run(w.name, func(t *testing.T) {
				t.Parallel()
				taken := make([][]int, len(methods))
				routers, latencies := rand.New(rand.NewPCG(uint64(i), 1<<32)), make([]float64, 1<<15)
				for k := range latencies {
					latencies[k] = w.takes(routers)
				}
				for n := range *rollouts {
					for m := range methods {
						p := &simulatedRollout{scenario: w, r: rand.New(rand.NewPCG(uint64(i), uint64(n))), load: 1, routers: routers, latencies: latencies}
						if methods[m].judge(p) {
							taken[m] = append(taken[m], p.at)
						}
					}
				}
				rows[i] = "| " + w.name + " |"
				for _, at := range taken {
					slices.Sort(at)
					rows[i] += fmt.Sprintf(" %.2f %%", 100*float64(len(at))/float64(*rollouts))
					if w.worse && len(at) > 0 {
						rows[i] += fmt.Sprintf(", %d s", at[len(at)/2])
					}
					rows[i] += " |"
				}
				share := float64(len(taken[0])) / float64(*rollouts)
				if chance := 3 * math.Sqrt(0.01/float64(*rollouts)); !w.worse && share > Default().FalseAlarms+chance || w.worse && share < 0.65 {
					t.Errorf("%.3g of the rollouts were rolled back", share)
				}
			})
		}
	})
	head := "| release |"
	for _, m := range methods {
		head += " " + m.name + " |"
	}
	t.Logf("%d rollouts of each kind\n%s\n|%s\n%s", *rollouts, head, strings.Repeat("---|", len(methods)+1), strings.Join(rows, "\n"))
}
