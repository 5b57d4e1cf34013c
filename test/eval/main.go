// Command eval scores failure and anomaly scores against labelled data. It is
// independent of the code that made the scores. README.md defines its input and figures.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"math/rand"
	"os"
	"path/filepath"
	"sort"
	"strings"
	"text/tabwriter"
)

// SetResult is one data set's figures.
type SetResult struct {
	Set      string       `json:"set"`
	Split    string       `json:"split"`
	Kind     string       `json:"kind"`
	Series   int          `json:"series"`
	Events   int          `json:"events"`
	Missing  []string     `json:"missing,omitempty"`
	Filled   int          `json:"rows_filled"`
	Horizon  int64        `json:"horizon_s"`
	Budget   float64      `json:"budget_per_resource_week"`
	VUSPR    *float64     `json:"vus_pr,omitempty"`
	AUCPR    *float64     `json:"auc_pr,omitempty"`
	VUSFlat  *float64     `json:"vus_pr_constant,omitempty"` // of a constant score
	VUSLift  *float64     `json:"vus_pr_lift,omitempty"`     // (vus - constant) / (1 - constant)
	NAB      *NABResult   `json:"nab_standard,omitempty"`
	Oracle   EventResult  `json:"at_budget_own_threshold"`
	Quarter  EventResult  `json:"at_quarter_budget_own_threshold"`
	Four     EventResult  `json:"at_four_budgets_own_threshold"`
	Transfer *EventResult `json:"at_given_threshold,omitempty"`
	Calib    Calib        `json:"calibration"`
	RUL      *RULResult   `json:"rul,omitempty"`
	Per      []PerSeries  `json:"per_series,omitempty"`
}

// PerSeries is one series' ranking figures.
type PerSeries struct {
	ID    string  `json:"id"`
	VUSPR float64 `json:"vus_pr"`
	AUCPR float64 `json:"auc_pr"`
}

// Result is a whole run.
type Result struct {
	Method string               `json:"method"`
	Sets   map[string]SetResult `json:"sets"`
}

func ptr(v float64) *float64 { return &v }

func evalSet(lb *Labels, series []*Series, given *SetResult, per bool) SetResult {
	r := SetResult{Set: lb.Set, Split: lb.Split, Kind: lb.Kind, Series: len(series), Horizon: lb.Horizon, Budget: lb.Budget}
	var plans []*plan
	for _, s := range series {
		if s.Missing {
			r.Missing = append(r.Missing, s.ID)
		} else {
			r.Filled += s.Filled
		}
		plans = append(plans, newPlan(s, lb))
	}
	if lb.Kind == "anomaly" {
		var vus, ap, flat, n float64
		for _, s := range series {
			y := s.labels01()[s.Scored:]
			sc := s.Score[s.Scored:]
			if len(segments(y)) == 0 {
				continue
			}
			v, a := vusPR(y, sc, s.Meta.VUSWindow), aucPR(y, sc)
			vus, ap, n = vus+v, ap+a, n+1
			flat += vusPR(y, make([]float64, len(sc)), s.Meta.VUSWindow)
			if per {
				r.Per = append(r.Per, PerSeries{s.ID, v, a})
			}
		}
		if n > 0 {
			vus, ap, flat = vus/n, ap/n, flat/n
			r.VUSPR, r.AUCPR, r.VUSFlat = ptr(vus), ptr(ap), ptr(flat)
			r.VUSLift = ptr((vus - flat) / (1 - flat))
		}
		if lb.Set == "nab" {
			fixed := math.NaN()
			if given != nil && given.NAB != nil {
				fixed = given.NAB.Threshold
			}
			nr := nabScore(series, nabStandard, fixed)
			r.NAB = &nr
		}
	}
	at := atBudgets(plans, lb, []float64{lb.Budget / 4, lb.Budget, lb.Budget * 4})
	r.Quarter, r.Oracle, r.Four = at[0], at[1], at[2]
	r.Events = r.Oracle.Events
	if given != nil {
		e := eventsAt(plans, given.Oracle.Threshold, lb)
		r.Transfer = &e
	}
	r.Calib = calibration(series, lb)
	r.RUL = rulScore(series, lb.RULCap)
	return r
}

func dur(s float64) string {
	a := math.Abs(s)
	switch {
	case a >= 2*86400:
		return fmt.Sprintf("%.1fd", s/86400)
	case a >= 2*3600:
		return fmt.Sprintf("%.1fh", s/3600)
	case a >= 120:
		return fmt.Sprintf("%.0fm", s/60)
	}
	return fmt.Sprintf("%.0fs", s)
}

func opt(v *float64) string {
	if v == nil {
		return "-"
	}
	return fmt.Sprintf("%.3f", *v)
}

func table(res Result) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 4, 2, ' ', 0)
	fmt.Fprintln(w, "set\tsplit\tseries\tevents\tVUS-PR\tAUC-PR\tflat\tNAB\trecall\tearly\tchance\tprec\tFA/wk\tlead\t| given: recall\tFA/wk\tlead\tBSS\tECE\tRMSE\tNASA")
	names := make([]string, 0, len(res.Sets))
	for n := range res.Sets {
		names = append(names, n)
	}
	sort.Strings(names)
	for _, n := range names {
		s := res.Sets[n]
		nab := "-"
		if s.NAB != nil {
			nab = fmt.Sprintf("%.1f", s.NAB.Score)
		}
		tr, tf, tl := "-", "-", "-"
		if t := s.Transfer; t != nil {
			tr, tf, tl = fmt.Sprintf("%.3f", t.Recall), fmt.Sprintf("%.3g", t.PerWeek), dur(t.LeadMedian)
		}
		rm, na := "-", "-"
		if s.RUL != nil {
			rm, na = fmt.Sprintf("%.2f", s.RUL.RMSE), fmt.Sprintf("%.0f", s.RUL.NASA)
		}
		o := s.Oracle
		fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%s\t%s\t%s\t%s\t%.3f\t%.3f\t%.3f\t%.3f\t%.3g\t%s\t| %s\t%s\t%s\t%.3f\t%.3f\t%s\t%s\n",
			s.Set, s.Split, s.Series, s.Events, opt(s.VUSPR), opt(s.AUCPR), opt(s.VUSFlat), nab,
			o.Recall, o.EarlyRecall, o.ChanceRecall, o.Precision, o.PerWeek, dur(o.LeadMedian), tr, tf, tl, s.Calib.Skill, s.Calib.ECE, rm, na)
		if len(s.Missing) > 0 {
			fmt.Fprintf(w, "  %d series without scores\n", len(s.Missing))
		}
	}
	w.Flush()
	return b.String()
}

func setNames(roots []string, want string) []string {
	if want != "" {
		return strings.Split(want, ",")
	}
	seen := map[string]bool{}
	var out []string
	for _, r := range roots {
		m, _ := filepath.Glob(filepath.Join(r, "*", "labels.json"))
		for _, f := range m {
			n := filepath.Base(filepath.Dir(f))
			if !seen[n] {
				seen[n] = true
				out = append(out, n)
			}
		}
	}
	sort.Strings(out)
	return out
}

// selfScores replaces the scores with those of a trivial detector, to check that the metrics
// do not overrate it.
func selfScores(kind string, series []*Series, seed int64) error {
	rng := rand.New(rand.NewSource(seed))
	for _, s := range series {
		s.Missing, s.Filled = false, 0
		for i := range s.T {
			switch kind {
			case "random":
				s.Score[i] = 100 * rng.Float64()
			case "constant":
				s.Score[i] = 50
			case "ones":
				s.Score[i] = 100
			case "zeros":
				s.Score[i] = 0
			default:
				return fmt.Errorf("no trivial detector %q", kind)
			}
			s.P[i] = s.Score[i] / 100
		}
	}
	return nil
}

func run() error {
	data := flag.String("data", "data", "directory of data sets; several, separated by commas, are evaluated together")
	scores := flag.String("scores", "", "directory with one subdirectory of score files per set")
	sets := flag.String("sets", "", "comma-separated sets to evaluate; default: all")
	method := flag.String("method", "", "name to write into the result")
	out := flag.String("out", "", "write the JSON result here")
	given := flag.String("given", "", "JSON result of the development split: also score at its thresholds")
	trivial := flag.String("trivial", "", "score a trivial detector instead: random, constant, ones, zeros")
	per := flag.Bool("per-series", false, "keep each series' figures in the JSON")
	causal := flag.String("causal", "", "folder of scores made from shortened data: compare with -scores on common rows and stop")
	flag.Parse()
	if *causal != "" {
		return checkCausal(*scores, *causal)
	}
	roots := strings.Split(*data, ",")
	res := Result{Method: *method, Sets: map[string]SetResult{}}
	var dev Result
	if *given != "" {
		b, err := os.ReadFile(*given)
		if err != nil {
			return err
		}
		if err := json.Unmarshal(b, &dev); err != nil {
			return err
		}
	}
	for _, name := range setNames(roots, *sets) {
		lb, series, err := loadSet(roots, name, filepath.Join(*scores, name))
		if err != nil {
			return err
		}
		if *trivial != "" {
			if err := selfScores(*trivial, series, 1); err != nil {
				return err
			}
		}
		var g *SetResult
		if d, ok := dev.Sets[name]; ok {
			g = &d
		}
		res.Sets[name] = evalSet(lb, series, g, *per)
	}
	fmt.Print(table(res))
	if *out != "" {
		b, err := json.MarshalIndent(res, "", " ")
		if err != nil {
			return err
		}
		return os.WriteFile(*out, append(b, '\n'), 0o644)
	}
	return nil
}

// checkCausal compares two runs of one detector, the second on data cut short:
// a causal detector's scores agree on the rows both have.
func checkCausal(full, cut string) error {
	worst, rows := 0.0, 0
	ents, err := os.ReadDir(cut)
	if err != nil {
		return err
	}
	for _, e := range ents {
		a, err := readScores(filepath.Join(full, e.Name()))
		if err != nil {
			return err
		}
		b, err := readScores(filepath.Join(cut, e.Name()))
		if err != nil {
			return err
		}
		for id, rb := range b.rows {
			for t, v := range rb {
				if u, ok := a.rows[id][t]; ok {
					rows++
					worst = max(worst, math.Abs(u.score-v.score))
				}
			}
		}
	}
	fmt.Printf("%d common rows, largest score difference %.6g\n", rows, worst)
	if rows == 0 || worst > 1e-6 {
		return fmt.Errorf("not causal: scores change with data that came later")
	}
	return nil
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "eval:", err)
		os.Exit(1)
	}
}
