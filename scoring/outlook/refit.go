package outlook

import (
	"cmp"
	"math"

	"gonum.org/v1/gonum/mat"

	"github.com/forestall/forestall/internal/series/history"
)

// Key identifies the series that share a refitted model.
type Key struct {
	Workload string // empty for hosts
	Kind     Kind
}

// Compare orders keys by workload, and then by kind.
func (k Key) Compare(other Key) int {
	return cmp.Or(cmp.Compare(k.Workload, other.Workload), cmp.Compare(k.Kind, other.Kind))
}

// Tally counts the trials of one horizon and one predicted risk, and those whose limit was reached.
// Old trials count as a fraction.
type Tally [2]float32

func (t *Tally) add(reached bool) {
	if t[0]++; reached {
		t[1]++
	}
}

// Outcomes has a Tally for each horizon and each risk that the shipped model predicted.
type Outcomes [len(trialHorizons)][len(trialRisks)]Tally

func (o *Outcomes) add(other *Outcomes, weight float32) {
	for i := range o {
		for k := range o[i] {
			o[i][k][0] += weight * other[i][k][0]
			o[i][k][1] += weight * other[i][k][1]
		}
	}
}

func (o *Outcomes) valid() bool {
	for i := range o {
		for _, t := range o[i] {
			if !(t[1] >= 0 && t[1] <= t[0] && t[0] < math.MaxInt32) {
				return false
			}
		}
	}
	return true
}

// Trials returns the number of trials. One trial has up to one outcome for each risk.
func (o *Outcomes) Trials() (n float64) {
	for i := range o {
		most := float32(0)
		for _, t := range o[i] {
			most = max(most, t[0])
		}
		n += float64(most)
	}
	return n
}

// Experience holds outcomes by their age. Those of different series add up.
type Experience struct {
	Week int64 `json:"week"` // of Current, counted from 1970
	// Previous is the week before. Earlier has all weeks before that, with weights that fall with age.
	Current  Outcomes `json:"current,omitzero"`
	Previous Outcomes `json:"previous,omitzero"`
	Earlier  Outcomes `json:"earlier,omitzero"`
}

// advance makes the week of now the current one, unless that would go back.
func (e *Experience) advance(now int64) {
	const (
		keep      = 0.85 // of the weight, per week
		forgotten = 52
	)
	if now/history.Week-e.Week > forgotten {
		*e = Experience{Week: now / history.Week}
	}
	for ; e.Week < now/history.Week; e.Week++ {
		earlier := e.Previous
		earlier.add(&e.Earlier, keep)
		e.Earlier, e.Previous, e.Current = earlier, e.Current, Outcomes{}
	}
}

// Add adds the outcomes of other.
func (e *Experience) Add(other Experience) {
	latest := max(e.Week, other.Week) * history.Week
	e.advance(latest)
	other.advance(latest)
	e.Current.add(&other.Current, 1)
	e.Previous.add(&other.Previous, 1)
	e.Earlier.add(&other.Earlier, 1)
}

// Adjustment is a layer on top of the shipped model. It changes the log odds of every risk, which
// widens or narrows the intervals and moves the dates. The zero value changes nothing.
type Adjustment struct {
	// Shifts is added to the log odds at each horizon of the trials, and interpolated in between.
	Shifts [len(trialHorizons)]float64
	// Sharpen is the share by which the log odds grow.
	Sharpen float64
}

func logit(p float64) float64 { return math.Log(p / (1 - p)) }

func (a *Adjustment) apply(risk, seconds float64) float64 {
	if *a == (Adjustment{}) || risk <= 0 || risk >= 1 {
		return risk
	}
	shift := a.Shifts[0]
	for i, horizon := range trialHorizons[1:] {
		before := float64(trialHorizons[i])
		shift += (a.Shifts[i+1] - a.Shifts[i]) * max(0, min(1, math.Log(seconds/before)/math.Log(float64(horizon)/before)))
	}
	return 1 / (1 + math.Exp(-shift-(1+a.Sharpen)*logit(risk)))
}

// Bounded returns a with each value within the range that a refit can produce.
func (a Adjustment) Bounded() Adjustment {
	within := func(x, bound float64) float64 {
		if math.IsNaN(x) {
			return 0
		}
		return max(-bound, min(bound, x))
	}
	for i, shift := range a.Shifts {
		a.Shifts[i] = within(shift, 2)
	}
	a.Sharpen = within(a.Sharpen, 0.6)
	return a
}

// loss returns the negative log likelihood of the outcomes under a. The outcomes of one trial are
// not independent, so together they count as one.
func (a *Adjustment) loss(o *Outcomes) (loss float64) {
	for i := range o {
		for k, t := range o[i] {
			p := a.apply(trialRisks[k], float64(trialHorizons[i]))
			loss -= (float64(t[1])*math.Log(p) + float64(t[0]-t[1])*math.Log(1-p)) / float64(len(trialRisks))
		}
	}
	return loss
}

// fit finds the most likely adjustment by Newton's method. Its prior keeps the adjustment small, and
// the shifts of neighbouring horizons alike.
func fit(o *Outcomes) (a Adjustment) {
	const (
		n                 = len(trialHorizons) + 1
		small, alike, dry = 0.5, 2.0, 8.0 // precisions of a shift, of a difference of shifts, and of Sharpen
	)
	prior := mat.NewSymDense(n, nil)
	prior.SetSym(n-1, n-1, dry)
	for i := range n - 1 {
		prior.SetSym(i, i, prior.At(i, i)+small)
		if i > 0 {
			difference := mat.NewVecDense(n, nil)
			difference.SetVec(i-1, 1)
			difference.SetVec(i, -1)
			prior.SymRankOne(prior, alike, difference)
		}
	}
	for range 12 {
		at := mat.NewVecDense(n, append(a.Shifts[:], a.Sharpen))
		gradient, curvature := mat.NewVecDense(n, nil), mat.NewSymDense(n, nil)
		gradient.MulVec(prior, at)
		curvature.CopySym(prior)
		for i := range o {
			for k, t := range o[i] {
				x := mat.NewVecDense(n, nil)
				x.SetVec(i, 1)
				x.SetVec(n-1, logit(trialRisks[k]))
				p, weight := a.apply(trialRisks[k], float64(trialHorizons[i])), 1/float64(len(trialRisks))
				gradient.AddScaledVec(gradient, weight*(p*float64(t[0])-float64(t[1])), x)
				curvature.SymRankOne(curvature, weight*float64(t[0])*p*(1-p), x)
			}
		}
		var step mat.VecDense
		if step.SolveVec(curvature, gradient) != nil {
			return Adjustment{}
		}
		at.AddScaledVec(at, -0.7, &step)
		copy(a.Shifts[:], at.RawVector().Data)
		a.Sharpen = at.AtVec(n - 1)
		a = a.Bounded()
	}
	return a
}

// Refitted is a model that was refitted to a workload, with its result in shadow mode.
type Refitted struct {
	Adjustment Adjustment
	// Fitted is the number of trials that it was fitted to, and Tested that of the following week.
	Fitted, Tested float64
	// Gain is the share by which its log loss on the tested trials is below the shipped model's.
	Gain float64
	// Better tells whether it has won by enough to take over.
	Better bool
}

// Status returns the status that the API reports.
func (r *Refitted) Status() string {
	switch {
	case r.Better:
		return "refitted"
	case r.Adjustment != Adjustment{}:
		return "shadow"
	}
	return "shipped"
}

// Refit fits the model to the outcomes before the last whole week, and compares it with the shipped
// model on the outcomes of that week. The result therefore changes once a week, in either direction.
func Refit(e Experience, now int64) Refitted {
	const (
		fewestTrials = 30
		// leastGain is the logarithm of the likelihood ratio that a refitted model needs, which is 20.
		leastGain = 3
	)
	e.advance(now)
	r := Refitted{Fitted: e.Earlier.Trials(), Tested: e.Previous.Trials()}
	if r.Fitted < fewestTrials || r.Tested == 0 {
		return r
	}
	r.Adjustment = fit(&e.Earlier)
	before := new(Adjustment).loss(&e.Previous)
	gain := before - r.Adjustment.loss(&e.Previous)
	r.Gain, r.Better = gain/before, r.Tested >= fewestTrials && gain >= leastGain
	return r
}
