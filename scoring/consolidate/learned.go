package consolidate

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/forestall/forestall/scoring/calibrate"
	"github.com/forestall/forestall/scoring/detect"
	"github.com/forestall/forestall/scoring/hazard"
)

// Learned is a model trained offline on labelled series by `forestall backtest
// --train`. It must pass Check before use.
type Learned struct {
	Version string   `json:"version"`
	Experts []Expert `json:"experts"`
}

// Expert turns the signals of one sort of resource into the probability that it
// fails within Horizon seconds.
type Expert struct {
	Types   []string `json:"types"` // resource types, such as vm, service or disk
	Lone    bool     `json:"lone"`  // the series are univariate
	Horizon int64    `json:"horizon_s"`
	Step    int64    `json:"step_s"` // seconds between training rows
	// Watch names the detector that produces the signals: Vector or History.
	Watch string `json:"watch"`
	// Scale normalizes the metrics for History. It is nil for Vector.
	Scale *detect.Scale `json:"scale,omitempty"`
	// Parts holds one model per fold. Parts[i] was trained without the series in
	// Trained[i], so that training series can be scored without leakage (cross-fitting;
	// Chernozhukov et al. 2018).
	Parts   []Part         `json:"parts"`
	Trained [][]uint32     `json:"trained"`          // fingerprints of each fold's held-out series
	Spikes  *Voice         `json:"spikes,omitempty"` // contribution of spikes; nil ignores them
	Novelty *Voice         `json:"novelty,omitempty"`
	Map     *calibrate.Map `json:"map"`
	// Ceiling caps the reported probability; 0 means no cap. It is needed when every
	// training series ends in failure. All thresholds then detect all failures, and the
	// highest one, which warns latest, would appear best.
	Ceiling float64 `json:"ceiling,omitempty"`
	Left    *Left   `json:"left,omitempty"` // optional remaining-lifetime model
}

// Voice maps a standalone signal (detect.Spike or detect.Novelty) to log odds. A value
// maps to the output of Parts that is equally rare on healthy resources. Values below
// At[0] have no effect.
type Voice struct {
	At     []float32 `json:"at"`     // in increasing order
	Margin []float64 `json:"margin"` // non-decreasing
}

func (s *Voice) check() error {
	if len(s.At) == 0 || len(s.At) != len(s.Margin) {
		return fmt.Errorf("%d signals and %d margins", len(s.At), len(s.Margin))
	}
	for i := range s.At {
		if !finite(float64(s.At[i])) || !finite(s.Margin[i]) || i > 0 && (s.At[i] <= s.At[i-1] || s.Margin[i] < s.Margin[i-1]) {
			return fmt.Errorf("signal %d (%v, %v) is not in increasing order", i, s.At[i], s.Margin[i])
		}
	}
	return nil
}

func finite(v float64) bool { return v-v == 0 }

// margin maps the signal value x to log odds, by linear interpolation between the learned
// points. Beyond the last point it adds 1 per unit of x; one unit is a doubling of the
// underlying value.
func (s *Voice) margin(x float32) float64 {
	i, _ := slices.BinarySearch(s.At, x)
	switch {
	case i == len(s.At):
		return s.Margin[i-1] + float64(x-s.At[i-1])
	case x == s.At[i]:
		return s.Margin[i]
	case i == 0:
		return math.Inf(-1)
	}
	return s.Margin[i-1] + (s.Margin[i]-s.Margin[i-1])*float64((x-s.At[i-1])/(s.At[i]-s.At[i-1]))
}

// Left predicts the remaining lifetime, in rows.
type Left struct {
	Parts  []hazard.Forest `json:"parts"`  // one per fold, like Expert.Parts
	Ranges []Range         `json:"ranges"` // in increasing order
}

// Range is a 90 % prediction interval, from Least to Most rows, for predictions up to
// UpTo.
type Range struct {
	UpTo  float64 `json:"up_to"`
	Least float64 `json:"least"`
	Most  float64 `json:"most"`
}

// Values of Expert.Watch.
const (
	Vector  = "vector"
	History = "history"
)

// Part is one model; one of its fields is set.
type Part struct {
	Line   *hazard.Line   `json:"line,omitempty"`
	Forest *hazard.Forest `json:"forest,omitempty"`
}

// Margin is the log odds of a failure.
func (p Part) Margin(x []float32) float64 {
	if p.Line != nil {
		return p.Line.Margin(x)
	}
	return p.Forest.Margin(x)
}

// Check returns an error if l is not a valid model.
func (l *Learned) Check() error {
	for i, p := range l.Experts {
		if err := p.check(); err != nil {
			return fmt.Errorf("expert %d (%v, %d s): %w", i, p.Types, p.Horizon, err)
		}
	}
	return nil
}

func (p *Expert) check() error {
	switch {
	case len(p.Types) == 0 || p.Horizon < 0:
		return errors.New("types or a horizon are missing")
	case p.Watch != Vector && p.Watch != History:
		return fmt.Errorf("watch %q: use %s or %s", p.Watch, Vector, History)
	case len(p.Parts) == 0 || len(p.Trained) != len(p.Parts):
		return fmt.Errorf("%d parts but %d lists of held-out series", len(p.Parts), len(p.Trained))
	case p.Horizon > 0 && p.Step <= 0:
		return fmt.Errorf("invalid row interval of %d s", p.Step)
	case p.Map == nil:
		return errors.New("no calibration")
	case (p.Watch == History) != (p.Scale != nil):
		return errors.New("a scale is required for the history detector and not allowed otherwise")
	case (p.Spikes != nil || p.Novelty != nil) && p.Watch != Vector:
		return errors.New("spike and novelty signals require the vector detector")
	case !(p.Ceiling >= 0 && p.Ceiling <= 1):
		return fmt.Errorf("ceiling %v is not a probability", p.Ceiling)
	}
	for _, q := range p.Parts {
		switch {
		case (q.Line == nil) == (q.Forest == nil):
			return errors.New("each part must be either a linear model or a forest")
		case q.Line != nil:
			if err := q.Line.Check(); err != nil {
				return err
			}
		default:
			if err := q.Forest.Check(); err != nil {
				return err
			}
		}
		if !slices.Equal(q.Names(), p.Parts[0].Names()) {
			return errors.New("its parts read different signals")
		}
	}
	if p.Watch == Vector && !slices.Equal(p.Parts[0].Names(), detect.Signals()) {
		return errors.New("the model's signals differ from those that agents report; retrain it")
	}
	for _, v := range []*Voice{p.Spikes, p.Novelty} {
		if v == nil {
			continue
		}
		if err := v.check(); err != nil {
			return err
		}
	}
	if p.Scale != nil {
		if err := p.Scale.Check(); err != nil {
			return err
		}
		if _, err := p.Scale.Follow(p.Parts[0].Names()); err != nil {
			return err
		}
	}
	if p.Left != nil {
		if len(p.Left.Parts) != len(p.Parts) || len(p.Left.Ranges) == 0 {
			return fmt.Errorf("the remaining-lifetime model has %d parts and %d ranges", len(p.Left.Parts), len(p.Left.Ranges))
		}
		for _, f := range p.Left.Parts {
			if err := f.Check(); err != nil {
				return err
			}
			if !slices.Equal(f.Names, p.Parts[0].Names()) {
				return errors.New("the remaining-lifetime model reads different signals")
			}
		}
	}
	return p.Map.Check()
}

// Names are the signals that p reads, in their order.
func (p Part) Names() []string {
	if p.Line != nil {
		return p.Line.Names
	}
	return p.Forest.Names
}

// Find returns the expert for a resource type and series shape (univariate if lone)
// whose horizon is closest, or nil if there is none.
func (l *Learned) Find(kind string, lone bool, horizon int64) *Expert {
	var best *Expert
	off := math.Inf(1)
	for i := range l.Experts {
		p := &l.Experts[i]
		if p.Lone != lone || !slices.Contains(p.Types, kind) {
			continue
		}
		if d := math.Abs(math.Log(float64(p.Horizon+1) / float64(horizon+1))); d < off {
			best, off = p, d
		}
	}
	return best
}

// Fold returns the index of the part that was trained without the given series, or -1
// if the series was not in the training data.
func (p *Expert) Fold(fingerprint uint32) int {
	return slices.IndexFunc(p.Trained, func(t []uint32) bool {
		_, found := slices.BinarySearch(t, fingerprint)
		return found
	})
}

// Raw returns the uncalibrated probability for signals x from the given fold, or from
// all folds if fold is -1.
func (p *Expert) Raw(x []float32, fold int) float64 {
	margin := 0.0
	if fold >= 0 {
		margin = p.Parts[fold].Margin(x)
	} else {
		for _, q := range p.Parts {
			margin += q.Margin(x) / float64(len(p.Parts))
		}
	}
	if p.Spikes != nil {
		margin = math.Max(margin, p.Spikes.margin(x[detect.Spike]))
	}
	if p.Novelty != nil {
		margin = math.Max(margin, p.Novelty.margin(x[detect.Novelty]))
	}
	return hazard.Probability(margin)
}

// Probability returns the calibrated probability of a failure within the horizon. It
// increases strictly with Raw, so that a flat calibration segment does not hide which
// of two resources is worse.
func (p *Expert) Probability(x []float32, fold int) float64 {
	const tilt = 1e-3
	raw := p.Raw(x, fold)
	calibrated := (1-tilt)*p.Map.At(raw) + tilt*raw
	if p.Ceiling > 0 {
		return math.Min(calibrated, p.Ceiling)
	}
	return calibrated
}

// Rows returns the predicted number of rows until failure and its 90 % interval. The
// arguments are those of [Expert.Raw].
func (l *Left) Rows(x []float32, fold int) (rows float64, r Range) {
	if fold >= 0 {
		rows = l.Parts[fold].Margin(x)
	} else {
		for i := range l.Parts {
			rows += l.Parts[i].Margin(x) / float64(len(l.Parts))
		}
	}
	rows = math.Max(0, rows)
	for _, r = range l.Ranges {
		if rows <= r.UpTo {
			break
		}
	}
	return rows, r
}
