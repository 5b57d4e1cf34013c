// Package canary compares a new release with a concurrently running baseline.
//
// It uses sequential tests, so the verdict can be checked at any time without
// exceeding the configured false-positive rate. Missing data is inconclusive and never
// a pass. The package has no clock and takes no action.
//
// Latencies are compared by rank, which limits the influence of outliers (Mann and
// Whitney, Ann. Math. Statist. 18, 1947). Samples taken at the same time form a block,
// so that effects common to both sides, such as peak load, cancel out. Each block
// updates an e-value against the hypothesis that the new release is no worse. Under
// that hypothesis, the e-value ever exceeds 1/a with probability at most a (Ville
// 1939; Waudby-Smith and Ramdas, J. Roy. Statist. Soc. B 86, 2024). A block counts
// once regardless of its size, so a brief slowdown has little effect.
//
// Errors are rare, so each one updates the error test's e-value individually. Each
// test reserves some of its weight for later rollout steps, to detect regressions that
// appear only under more traffic. See [Trial.More].
package canary

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// Limits are the thresholds for a verdict. The zero value is not usable; see
// [Default].
type Limits struct {
	FalseAlarms float64 // maximum false-positive rate per rollout, across all checks and metrics
	Effect      float64 // smallest relevant effect size (Cliff's delta), in [0, 1]
	Errors      float64 // smallest relevant increase in error rate
	Beside      string  // phrase that identifies the baseline in messages
	Others      int     // checks outside the Trial, which have their share of FalseAlarms
}

// Default returns the limits used for rollouts. Romano et al. (Florida Association of
// Institutional Research, 2006) classify an effect below 0.147 as negligible.
func Default() Limits {
	return Limits{FalseAlarms: 0.01, Effect: 0.147, Errors: 0.001, Beside: "on the old release"}
}

// Margin is the fraction by which a canary sample may be worse than a baseline sample
// without counting as worse. It allows for differences between hosts.
const Margin = 0.05

// Block is the minimum number of samples per side in one comparison. Larger blocks are
// less sensitive to brief slowdowns, but detect large regressions later.
const Block = 3

// inconclusiveEValue is the strength of evidence (e-value) at which a relevant regression of
// the canary makes the verdict inconclusive instead of a pass.
const inconclusiveEValue = 3

// Limits on how many earlier samples still count in a new rollout step, because hours of good
// results are weak evidence about a step that has just begun.
const (
	maxCarriedPairs    = 60 * Block * Block
	maxCarriedRequests = 10000
)

// medianWindow is the number of recent samples per side whose median is shown in messages.
const medianWindow = 99

// Metric describes a compared metric and its tolerances.
type Metric struct {
	Name  string // label used in messages
	Unit  string // seconds are formatted as a duration; other units are appended to the value
	Falls bool   // lower values are worse, as for throughput
	Least int    // samples per side required to pass; 0 makes the metric optional
	// Slack is an absolute tolerance, in Unit, that applies in addition to Margin.
	Slack float64
	// Times is the tolerated ratio between canary and baseline. The default is 1 + Margin.
	Times float64
}

// Points compares one metric between baseline and canary. Set only Metric to create
// one.
type Points struct {
	Metric
	log         [len(stakes)]float64 // log e-value for each stake
	wins, pairs float64              // of all pairs within blocks, those in which the new release is worse; ties count half
	newest      [2][]float64         // recent samples of the baseline and the canary, in that order, as in the fields below
	counts      [2]int
	open        [2][]float64 // samples of the incomplete block
}

// Add records concurrent samples from both sides, ignoring invalid numbers. A block is
// evaluated once both sides have enough samples. While one side waits for the other,
// only its newest samples are kept.
func (p *Points) Add(base, canary []float64) {
	for i, from := range [2][]float64{base, canary} {
		for _, v := range from {
			if !math.IsNaN(v) && !math.IsInf(v, 0) {
				p.open[i] = append(p.open[i], v)
			}
		}
	}
	if n, m := len(p.open[0]), len(p.open[1]); n >= Block && m >= Block {
		p.block(p.open[0], p.open[1])
		p.open = [2][]float64{}
	}
	for i, v := range p.open {
		p.open[i] = v[max(0, len(v)-4*Block):]
	}
}

// block updates the sequential test with one block of baseline and canary samples. Each
// e-value is multiplied by 1 + stake*(w - (1-w)), where w is the share of sample pairs in
// which the canary is worse beyond the tolerance.
func (p *Points) block(base, canary []float64) {
	n, m := float64(len(base)), float64(len(canary))
	u := p.worse(base, canary, cmp.Or(p.Times, 1+Margin), p.Slack)
	for i, stake := range stakes {
		p.log[i] += math.Log1p(stake * (2*u/(n*m) - 1))
	}
	p.wins, p.pairs = p.wins+p.worse(base, canary, 1, 0), p.pairs+n*m
	for i, more := range [2][]float64{base, canary} {
		all := append(p.newest[i], more...)
		p.newest[i], p.counts[i] = all[max(0, len(all)-medianWindow):], p.counts[i]+len(more)
	}
}

// worse counts the (baseline, canary) sample pairs in which the canary is worse by more than
// the given factor plus slack. Ties count half.
func (p *Points) worse(base, canary []float64, factor, slack float64) (u float64) {
	for _, b := range base {
		for _, c := range canary {
			more, less := c, b
			if p.Falls {
				more, less = b, c
			}
			switch d := cmp.Compare(more, factor*less+slack); {
			case d > 0:
				u++
			case d == 0:
				u += 0.5
			}
		}
	}
	return u
}

// Effect returns Cliff's delta, in [-1, 1]: the probability that a canary sample is
// worse than a baseline sample, minus the reverse (Cliff, Psychol. Bull. 114, 1993).
func (p *Points) Effect() float64 {
	if p.pairs == 0 {
		return 0
	}
	return 2*p.wins/p.pairs - 1
}

// stakes are the betting fractions of the sequential test. Each has its own e-value.
var stakes = [...]float64{0.1, 0.3, 0.6, 0.95}

// e returns the e-value against the hypothesis that the canary is no worse.
func (p *Points) e() float64 { return mixtureEValue(p.log[:]) }

// mixtureEValue combines e-values, given as logarithms, into half their mean. The other half
// of the statistical weight is reserved for later rollout steps.
func mixtureEValue(log []float64) float64 {
	sum := 0.0
	for _, l := range log {
		sum += math.Exp(l)
	}
	return sum / float64(len(log)) / 2
}

// addStepWeight adds the statistical weight reserved for rollout step n to each e-value in
// log. The weights 1/(n(n+1)) sum to 1 over all steps.
func addStepWeight(log []float64, n float64) {
	more := -math.Log(n * (n + 1))
	for i, l := range log {
		log[i] = max(l, more) + math.Log1p(math.Exp(-math.Abs(l-more))) // log-sum-exp
	}
}

func (p *Points) result(l Limits, alarm float64) forestall.Judgement {
	return verdict(min(p.counts[0], p.counts[1]) >= p.Least, p.Effect() >= l.Effect, p.e(), alarm)
}

// verdict returns the result of one metric. matters tells whether the observed effect is large
// enough to be relevant. A failure needs no minimum sample count, because an e-value is valid
// at any sample size.
func verdict(enough, matters bool, e, alarm float64) forestall.Judgement {
	switch {
	case matters && e >= 1/alarm:
		return forestall.Fail
	case !enough || matters && e >= inconclusiveEValue:
		return forestall.Inconclusive
	}
	return forestall.Pass
}

func (p *Points) why(l Limits, alarm float64) string {
	r := p.result(l, alarm)
	if r != forestall.Fail && min(p.counts[0], p.counts[1]) < max(p.Least, 1) {
		return insufficientData(strings.TrimSuffix(p.Name, " takes")+": ", "points", uint64(p.counts[0]), uint64(p.counts[1]), p.Least)
	}
	summary := fmt.Sprintf("%s %s, %s %s (%d and %d samples)", p.Name, p.formatValue(median(p.newest[1])), p.formatValue(median(p.newest[0])), l.Beside, p.counts[1], p.counts[0])
	if r != forestall.Pass {
		return fmt.Sprintf("%s: worse in %.0f %% of comparisons%s", summary, 50*(1+p.Effect()), significanceNote(r, alarm))
	}
	return summary
}

// insufficientData describes a lack of samples. It returns "" for an optional metric.
func insufficientData(of, what string, base, canary uint64, least int) string {
	if least == 0 {
		return ""
	}
	return fmt.Sprintf("%s%d %s of the new release and %d of the old, %d of each are needed", of, canary, what, base, least)
}

// significanceNote describes the statistical significance of a difference.
func significanceNote(r forestall.Judgement, alarm float64) string {
	switch r {
	case forestall.Fail:
		return fmt.Sprintf("; the probability of this by chance is below 1 in %.0f", 1/alarm)
	case forestall.Inconclusive:
		return ", not yet statistically significant"
	}
	return ""
}

func (p *Points) formatValue(v float64) string {
	if p.Unit == "seconds" {
		return time.Duration(v * float64(time.Second)).Round(10 * time.Microsecond).String()
	}
	return fmt.Sprintf("%.4g %s", v, p.Unit)
}

func median(v []float64) float64 {
	s := slices.Clone(v)
	slices.Sort(s)
	return (s[(len(s)-1)/2] + s[len(s)/2]) / 2
}

// Count holds the numbers of total and failed requests.
type Count struct{ Total, Failed uint64 }

// Errors compares error rates between baseline and canary. Set Name and Least to
// create one.
type Errors struct {
	Name         string   // label for the requests, such as "probes"
	Least        int      // requests per side required to pass; 0 makes the comparison optional
	open         [2]Count // accumulated until both sides have requests
	base, canary Count
	log          [len(odds)]float64 // log e-value for each entry of odds
}

// odds are the alternative hypotheses: ratios of the canary's error rate to the baseline's.
// Each has its own e-value.
var odds = [...]float64{2, 5, 25}

// Add records both sides' request counts for the same interval.
func (c *Errors) Add(base, canary Count) {
	for i, more := range [2]Count{base, canary} {
		c.open[i].Total += more.Total
		c.open[i].Failed += min(more.Failed, more.Total)
	}
	base, canary = c.open[0], c.open[1]
	if base.Total == 0 || canary.Total == 0 {
		return
	}
	c.open = [2]Count{}
	c.base = Count{c.base.Total + base.Total, c.base.Failed + base.Failed}
	c.canary = Count{c.canary.Total + canary.Total, c.canary.Failed + canary.Failed}
	share := float64(canary.Total) / float64(base.Total+canary.Total) // the canary's expected share of the errors, if it is no worse
	for i, o := range odds {
		bet := o * share / (o*share + 1 - share)
		c.log[i] += float64(canary.Failed)*math.Log(bet/share) + float64(base.Failed)*math.Log((1-bet)/(1-share))
	}
}

// e returns the e-value against the hypothesis that the canary's error rate is no higher than
// the baseline's, averaged over odds. Under that hypothesis, the failed requests are a sample
// without replacement. Its expected e-value is at most that of a sample with replacement,
// which is 1 (Hoeffding, J. Amer. Statist. Assoc. 58, 1963, theorem 4).
func (c *Errors) e() float64 { return mixtureEValue(c.log[:]) }

func (c *Errors) result(l Limits, alarm float64) forestall.Judgement {
	return verdict(min(c.canary.Total, c.base.Total) >= uint64(c.Least), c.canary.rate()-c.base.rate() >= l.Errors, c.e(), alarm)
}

func (c *Errors) why(l Limits, alarm float64) string {
	r := c.result(l, alarm)
	if r != forestall.Fail && min(c.canary.Total, c.base.Total) < uint64(max(c.Least, 1)) {
		return insufficientData("", c.Name, c.base.Total, c.canary.Total, c.Least)
	}
	return fmt.Sprintf("%s of %d %s fail, %s of %d %s", percent(c.canary.rate()), c.canary.Total, c.Name, percent(c.base.rate()), c.base.Total, l.Beside) + significanceNote(r, alarm)
}

func (c Count) rate() float64 { return float64(c.Failed) / float64(max(c.Total, 1)) }

func (c Count) half() Count { return Count{c.Total / 2, c.Failed / 2} }

func percent(share float64) string { return fmt.Sprintf("%.3g %%", 100*share) }

// Trial holds all comparisons of one rollout's canary analysis.
type Trial struct {
	Points []*Points
	Errors []*Errors
	steps  float64 // number of rollout steps started
}

// More marks the start of a rollout step in which the canary receives more traffic.
func (t *Trial) More() {
	t.steps++
	for _, p := range t.Points {
		addStepWeight(p.log[:], t.steps)
		part := min(1, maxCarriedPairs/max(p.pairs, 1))
		p.wins, p.pairs = p.wins*part, p.pairs*part
	}
	for _, c := range t.Errors {
		addStepWeight(c.log[:], t.steps)
		for c.canary.Total > maxCarriedRequests {
			c.canary, c.base = c.canary.half(), c.base.half()
		}
	}
}

// metric is one canary-versus-baseline comparison in a Trial.
type metric interface {
	result(l Limits, alarm float64) forestall.Judgement
	why(l Limits, alarm float64) string // empty for an optional metric without data
	sides() (name, base, canary string)
}

// metrics returns all comparisons, and each one's share of the false-positive rate.
func (t *Trial) metrics(l Limits) ([]metric, float64) {
	var all []metric
	for _, p := range t.Points {
		all = append(all, p)
	}
	for _, c := range t.Errors {
		all = append(all, c)
	}
	return all, l.FalseAlarms / float64(max(len(all)+l.Others, 1))
}

// Result returns the worst result of any metric, or inconclusive if there is none.
func (t *Trial) Result(l Limits) forestall.Judgement {
	all, alarm := t.metrics(l)
	if len(all) == 0 {
		return forestall.Inconclusive
	}
	worst := forestall.Pass
	for _, m := range all {
		switch r := m.result(l, alarm); {
		case r == forestall.Fail:
			return r
		case r == forestall.Inconclusive:
			worst = r
		}
	}
	return worst
}

// Judge is like Result, but includes an explanation.
func (t *Trial) Judge(l Limits) forestall.Verdict {
	all, alarm := t.metrics(l)
	v := forestall.Verdict{Judgement: t.Result(l)}
	for _, m := range all {
		why := m.why(l, alarm)
		if why == "" || m.result(l, alarm) != v.Judgement {
			continue
		}
		if v.Why != "" {
			v.Why += "; "
		}
		v.Why += why
	}
	if v.Why == "" {
		v.Why = "no metric has samples from both sides"
	}
	return v
}
