package backtest

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/forestall/forestall/scoring/calibrate"
	"github.com/forestall/forestall/scoring/consolidate"
	"github.com/forestall/forestall/scoring/detect"
	"github.com/forestall/forestall/scoring/hazard"
)

// folds is how many parts an expert has; each is learned without its share of the series.
const folds = 5

// lesson is one labelled series with its signals.
type lesson struct {
	set     int    // of the group
	kind    string // of resource
	lone    bool   // of one metric
	step    int64  // seconds
	fold    int
	print   uint32
	signals [][]float32 // [signal][row]
	state   []state
	weight  []float32 // of a row when the parts are learned
}

// state is what a row was followed by.
type state int8

const (
	silent state = iota // says nothing: learned on, blacked out, ignored, or unknown
	well
	before // trouble comes within the horizon
	ill
)

// Train trains an expert for each resource type on the labelled data sets in dirs. It
// reports progress through say.
func Train(dirs []string, say func(string)) (*consolidate.Learned, error) {
	groups, wearing, err := sorted(dirs)
	if err != nil {
		return nil, err
	}
	l := new(consolidate.Learned)
	for _, sets := range groups {
		experts, err := learn(sets, say)
		if err != nil {
			return nil, err
		}
		l.Experts = append(l.Experts, experts...)
	}
	for _, set := range wearing {
		p, err := learnLives(set.Set, set.truth)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", set.Name, err)
		}
		say(fmt.Sprintf("%s: %d lifetime series", set.Name, len(set.Series)))
		l.Experts = append(l.Experts, p)
	}
	if len(l.Experts) == 0 {
		return nil, errors.New("no training data")
	}
	version, err := l.Hash()
	if err != nil {
		return nil, err
	}
	l.Version = version
	return l, l.Check()
}

// labelled is a set and what befell its series.
type labelled struct {
	Set
	truth Truth
}

// sorted tells sets of what wears out from others. Of those, sets that look the same
// number of seconds ahead and both have one metric, or both many, are learned from
// together and calibrated each by itself.
func sorted(dirs []string) (groups [][]labelled, wearing []labelled, err error) {
	at := map[string]int{}
	for _, dir := range dirs {
		set, truth, err := OpenLabelled(dir)
		if err != nil {
			return nil, nil, err
		}
		if truth.Kind == "failure" {
			wearing = append(wearing, labelled{set, truth})
			continue
		}
		lone, err := set.lone()
		if err != nil {
			return nil, nil, err
		}
		key := fmt.Sprint(set.Horizon, lone)
		if _, known := at[key]; !known {
			at[key] = len(groups)
			groups = append(groups, nil)
		}
		groups[at[key]] = append(groups[at[key]], labelled{set, truth})
	}
	return groups, wearing, nil
}

var errEnough = errors.New("enough")

// lone reports whether the series of s have one metric each.
func (s Set) lone() (lone bool, err error) {
	err = s.Each(func(x Series) error { lone = len(x.Metrics) == 1; return errEnough })
	if errors.Is(err, errEnough) {
		err = nil
	}
	return lone, err
}

// learn makes the experts of sets that are learned from together.
func learn(sets []labelled, say func(string)) ([]consolidate.Expert, error) {
	lessons, err := attend(sets, say)
	if err != nil {
		return nil, err
	}
	experts := make([]consolidate.Expert, len(sets))
	trained := make([][]uint32, folds)
	for _, x := range lessons {
		p := &experts[x.set]
		p.Horizon, p.Watch, p.Lone = sets[x.set].Horizon, consolidate.Vector, x.lone
		if p.Step == 0 || x.step < p.Step {
			p.Step = x.step
		}
		if !slices.Contains(p.Types, x.kind) {
			p.Types = append(p.Types, x.kind)
		}
		trained[x.fold] = append(trained[x.fold], x.print)
	}
	for _, t := range trained {
		slices.Sort(t)
	}
	parts, err := fitLines(lessons, nil)
	if err != nil {
		return nil, err
	}
	for k := range experts {
		p := &experts[k]
		of := slices.DeleteFunc(slices.Clone(lessons), func(x lesson) bool { return x.set != k })
		slices.Sort(p.Types)
		p.Parts, p.Trained, p.Spikes = parts, trained, weigh(of, parts, detect.Spike)
		if p.Lone {
			p.Novelty = weigh(of, parts, detect.Novelty)
		}
		var pairs []calibrate.Pair
		for _, x := range of {
			pairs = append(pairs, x.judge(p)...)
		}
		m, err := calibrate.Fit(pairs, "out-of-fold scores")
		if err != nil {
			return nil, fmt.Errorf("%s: %w", sets[k].Name, err)
		}
		m = m.Thin(100)
		p.Map = &m
	}
	return experts, nil
}

// attend studies all series of sets.
func attend(sets []labelled, say func(string)) (lessons []lesson, err error) {
	for k, set := range sets {
		n := 0
		err := set.Each(func(s Series) error {
			x := study(s, set.Set, set.truth)
			x.set, x.fold = k, n%folds
			lessons = append(lessons, x)
			n++
			return nil
		})
		if err != nil {
			return nil, err
		}
		say(fmt.Sprintf("%s: %d series", set.Name, n))
	}
	return lessons, nil
}

// fitLines learns a part without each fold. Signals in without count for nothing.
func fitLines(lessons []lesson, without []string) (parts []consolidate.Part, err error) {
	for out := range folds {
		t := table(lessons, out)
		for k, name := range t.Names {
			if slices.Contains(without, name) || k >= detect.Spike { // those count by themselves
				t.X[k] = make([]float32, len(t.Y))
			}
		}
		line, err := hazard.FitLine(t)
		if err != nil {
			return nil, err
		}
		parts = append(parts, consolidate.Part{Line: &line})
	}
	return parts, nil
}

// weigh learns what a signal counts for by itself, from rows where all was well: a value
// that is exceeded in so many of the stretches of detect.Ahead rows counts as the margin
// that is exceeded in as many. It speaks in one stretch of a hundred: below that, Parts
// know better.
func weigh(lessons []lesson, parts []consolidate.Part, signal int) *consolidate.Voice {
	var highest []float32
	var margins []float64
	for _, x := range lessons {
		n, value, margin := 0, float32(0), math.Inf(-1)
		row := make([]float32, len(x.signals))
		for i, s := range x.state {
			if s != well {
				continue
			}
			x.row(i, row)
			value, margin = max(value, row[signal]), max(margin, parts[x.fold].Margin(row))
			if n++; n%detect.Ahead == 0 {
				highest, margins = append(highest, value), append(margins, margin)
				value, margin = 0, math.Inf(-1)
			}
		}
	}
	slices.Sort(highest)
	slices.Sort(margins)
	s := new(consolidate.Voice)
	for k := max(1, len(highest)/100); k >= 1 && k <= len(highest); k /= 2 {
		at, margin := highest[len(highest)-k], margins[len(margins)-k]
		if n := len(s.At); n == 0 || at > s.At[n-1] {
			s.At, s.Margin = append(s.At, at), append(s.Margin, margin)
		}
	}
	if len(s.At) == 0 {
		return nil
	}
	return s
}

// row sets into to the signals of row i.
func (x lesson) row(i int, into []float32) {
	for k := range into {
		into[k] = x.signals[k][i]
	}
}

// study runs the detectors over a series and says what each row was followed by.
func study(s Series, set Set, truth Truth) lesson {
	x := lesson{kind: s.Type, lone: len(s.Metrics) == 1, step: s.Step, print: s.fingerprint(), signals: make([][]float32, len(detect.Signals())), state: make([]state, len(s.T)), weight: make([]float32, len(s.T))}
	for i := range x.signals {
		x.signals[i] = make([]float32, len(s.T))
	}
	v := detect.NewVector(len(s.Metrics))
	for i, t := range s.T {
		for k, f := range v.Observe(t, s.X[i]) {
			x.signals[k][i] = f
		}
	}
	o := truth.Series[s.ID]
	for i, t := range s.T {
		if i >= o.Probation {
			x.state[i], x.weight[i] = o.at(t, set.Horizon, truth.Blackout), 1
		}
	}
	for _, w := range o.Windows { // each event counts alike, however long it was
		from, _ := slices.BinarySearch(s.T, w[0])
		to, _ := slices.BinarySearch(s.T, w[1]+1)
		for i := from; i < to; i++ {
			x.weight[i] = 3 / float32(to-from)
		}
	}
	return x
}

// at is what a row at t was followed by.
func (o Outcome) at(t, horizon, blackout int64) state {
	s := well
	for _, w := range o.Windows {
		switch {
		case t >= w[0] && t <= w[1]:
			return ill
		case t >= w[0]-horizon && t < w[0]:
			s = before
		case s == well && t > w[1] && t <= w[1]+blackout:
			s = silent
		}
	}
	for _, w := range o.Ignore {
		if s == well && t >= w[0] && t <= w[1]+blackout {
			s = silent
		}
	}
	return s
}

// table is what the part without fold out learns from. Rows before an event are left
// out: nobody can say from which on there was something to see. Of the rows
// that are well, about 3000 of each series stand for all.
func table(lessons []lesson, out int) hazard.Table {
	t := hazard.Table{Names: detect.Signals()}
	t.X = make([][]float32, len(t.Names))
	for _, x := range lessons {
		if x.fold == out {
			continue
		}
		stride := max(1, len(x.state)/3000)
		for i, s := range x.state {
			weight := x.weight[i]
			switch {
			case s == ill:
				t.Y = append(t.Y, 1)
			case s == well && i%stride == 0:
				t.Y = append(t.Y, 0)
				weight *= float32(stride)
			default:
				continue
			}
			t.W = append(t.W, weight)
			for k := range x.signals {
				t.X[k] = append(t.X[k], x.signals[k][i])
			}
		}
	}
	return t
}

// judge pairs what p says of each row with what came.
func (x lesson) judge(p *consolidate.Expert) []calibrate.Pair {
	var pairs []calibrate.Pair
	row := make([]float32, len(x.signals))
	for i, s := range x.state {
		if s == silent {
			continue
		}
		x.row(i, row)
		pairs = append(pairs, calibrate.Pair{P: p.Raw(row, x.fold), Failed: s != well})
	}
	return pairs
}
