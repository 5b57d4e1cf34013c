// Command cost compares the standby optimiser with fixed strategies over a simulated year.
// The results depend only on the seed. See docs/benchmarks.md.
package main

import (
	"flag"
	"fmt"
	"os"
	"time"

	"github.com/forestall/forestall/scoring/cost"
)

var targets = []float64{99.99, 99.999}

type row struct {
	name     string
	cost     float64       // in percent of always-hot
	downtime time.Duration // mean per group and year
}

func main() {
	seed := flag.Uint64("seed", 1, "seed of the simulated fleet and its incidents")
	days := flag.Int("days", 365, "number of simulated days, from 1 to 3650")
	flag.Parse()
	if *days < 1 || *days > 3650 || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	w := newWorld(*seed, 24**days)
	counts := map[kind]int{}
	for _, e := range w.incidents {
		counts[e.kind]++
	}
	fmt.Printf("%d groups, %d days, seed %d: %d host failures, %d site outages, %d false alarms\n\n", groupCount, *days, *seed, counts[hostFailure], counts[siteOutage]*sites/groupCount, counts[falseAlarm])
	fmt.Printf("| Strategy | Cost | Downtime per group and year | Mean availability | Groups at %g %% | Groups at %g %% |\n|---|---|---|---|---|---|\n", targets[0], targets[1])

	hot := simulate(w, fixed(w, true, 0), -1)
	show := func(name string, r result) row { return printRow(name, r, hot.cost, 365/float64(*days)) }
	baselines := []row{
		show("Always hot", hot),
		show("Fixed pool, 25 %", simulate(w, fixed(w, false, 0.25), -1)),
		show("Fixed pool, 10 %", simulate(w, fixed(w, false, 0.1), -1)),
		show("Reactive", simulate(w, fixed(w, false, 0), -1)),
	}
	load := forecasts(w)
	var findings []string
	for _, target := range targets {
		for _, predictable := range []float64{0, 0.3, 0.6, 0.9} {
			name := fmt.Sprintf("Forestall for %g %%, %.0f %% predictable", target, 100*predictable)
			findings = append(findings, losses(show(name, simulate(w, optimized(w, load, target, predictable), predictable)), target, baselines)...)
		}
	}
	fmt.Println("\nWhere Forestall does not win:")
	for _, finding := range findings {
		fmt.Println("-", finding)
	}
}

func printRow(name string, r result, hotCost, toYear float64) row {
	out, met := row{name: name, cost: 100 * r.cost / hotCost}, make([]int, len(targets))
	for _, d := range r.downtime {
		d = time.Duration(float64(d) * toYear)
		out.downtime += d / groupCount
		for i, target := range targets {
			if cost.Availability(d) >= target {
				met[i]++
			}
		}
	}
	fmt.Printf("| %s | %.1f %% | %.0f s | %.4f %% | %d | %d |\n", name, out.cost, out.downtime.Seconds(), cost.Availability(out.downtime), met[0], met[1])
	return out
}

func losses(ours row, target float64, baselines []row) (out []string) {
	if cost.Availability(ours.downtime) < target {
		out = append(out, ours.name+": the mean availability is below the target")
	}
	for _, b := range baselines {
		if b.cost < ours.cost && cost.Availability(b.downtime) >= target {
			out = append(out, fmt.Sprintf("%s: %q is cheaper and meets the target on average", ours.name, b.name))
		}
	}
	if hot := baselines[0]; hot.downtime < ours.downtime {
		out = append(out, fmt.Sprintf("%s: %q has %.0f s less downtime", ours.name, hot.name, (ours.downtime-hot.downtime).Seconds()))
	}
	return out
}
