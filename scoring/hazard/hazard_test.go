package hazard

import (
	"encoding/json"
	"math"
	"math/rand/v2"
	"reflect"
	"testing"

	"pgregory.net/rapid"
)

var nan = float32(math.NaN())

// syntheticTable returns n rows of two uniform columns in [0, 1), and their outcomes.
func syntheticTable(n int, seed uint64, y func(a, b float64, r *rand.Rand) float64) Table {
	r := rand.New(rand.NewPCG(seed, 1))
	t := Table{X: make([][]float32, 2), Names: []string{"a", "b"}}
	for range n {
		a, b := r.Float64(), r.Float64()
		t.X[0], t.X[1] = append(t.X[0], float32(a)), append(t.X[1], float32(b))
		t.Y = append(t.Y, float32(y(a, b, r)))
	}
	return t
}

func yes(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

func fit(t testing.TB, table Table, o Options) Forest {
	t.Helper()
	f, err := Fit(table, o)
	if err != nil {
		t.Fatal(err)
	}
	if err := f.Check(); err != nil {
		t.Fatal(err)
	}
	return f
}

func (t Table) row(i int) []float32 {
	row := make([]float32, len(t.X))
	for c := range t.X {
		row[c] = t.X[c][i]
	}
	return row
}

func TestForestLearnsXOR(t *testing.T) {
	xor := func(a, b float64, _ *rand.Rand) float64 { return yes((a > 0.5) != (b > 0.5)) }
	f := fit(t, syntheticTable(2000, 1, xor), Options{Trees: 60, Leaves: 6, Rate: 0.3, L2: 1})
	fresh, wrong := syntheticTable(1000, 2, xor), 0
	for i, y := range fresh.Y {
		if (f.Margin(fresh.row(i)) > 0) != (y == 1) {
			wrong++
		}
	}
	if wrong > 30 {
		t.Errorf("%d of 1000 wrong", wrong)
	}
}

func TestMarginIsLogOddsOfOutcome(t *testing.T) {
	f := fit(t, syntheticTable(20000, 3, func(a, _ float64, r *rand.Rand) float64 { return yes(r.Float64() < 0.1+0.6*a) }),
		Options{Trees: 50, Leaves: 4, Rate: 0.2, L2: 1, MinRows: 200})
	for _, a := range []float32{0.1, 0.5, 0.9} {
		if p, want := Probability(f.Margin([]float32{a, 0.5})), 0.1+0.6*float64(a); math.Abs(p-want) > 0.05 {
			t.Errorf("at %v: %.3f, want %.3f", a, p, want)
		}
	}
}

func TestForestLearnsFromMissingValues(t *testing.T) {
	table := syntheticTable(2000, 5, func(_, b float64, _ *rand.Rand) float64 { return yes(b > 0.7) })
	for i, y := range table.Y {
		if y == 1 && i%10 != 0 {
			table.X[0][i] = nan
		}
		table.X[1][i] = 0
	}
	f := fit(t, table, Options{Trees: 20, Leaves: 4, Rate: 0.3, L2: 1})
	if known, missing := f.Margin([]float32{0.5, 0}), f.Margin([]float32{nan, 0}); known > -1 || missing < 1 {
		t.Errorf("log odds %.2f where known, %.2f where missing", known, missing)
	}
}

func TestWeightEqualsDuplicatedRows(t *testing.T) {
	table := syntheticTable(600, 6, func(a, _ float64, r *rand.Rand) float64 { return yes(r.Float64() < a) })
	for i, v := range table.X[0] { // few values, so that both tables get the same bins
		table.X[0][i], table.X[1][i] = float32(int(20*v)), float32(int(20*table.X[1][i]))
	}
	twice := Table{X: [][]float32{nil, nil}, Names: table.Names}
	for i, y := range table.Y {
		table.W = append(table.W, 1+float32(i%2))
		for range 1 + i%2 {
			twice.Y = append(twice.Y, y)
			for c := range table.X {
				twice.X[c] = append(twice.X[c], table.X[c][i])
			}
		}
	}
	o := Options{Trees: 10, Leaves: 4, Rate: 0.3, L2: 1}
	a, b := fit(t, table, o), fit(t, twice, o)
	table.W = nil
	plain := fit(t, table, o)
	apart, without := 0.0, 0.0
	for i := range table.Y {
		m := a.Margin(table.row(i))
		apart += math.Abs(m-b.Margin(table.row(i))) / float64(len(table.Y))
		without += math.Abs(m-plain.Margin(table.row(i))) / float64(len(table.Y))
	}
	if apart > 0.02 || without < 0.05 {
		t.Errorf("mean difference %.4f from duplicated rows, %.4f from no weights", apart, without)
	}
}

func TestSquaredLossPredictsMean(t *testing.T) {
	table := syntheticTable(10000, 7, func(a, _ float64, r *rand.Rand) float64 { return 100*a + 20*r.ExpFloat64() })
	o := Options{Trees: 30, Leaves: 6, Rate: 0.2, MinRows: 500, Loss: Squared}
	f := fit(t, table, o)
	for _, a := range []float32{0.2, 0.8} {
		if got, want := f.Margin([]float32{a, 0.5}), 100*float64(a)+20; math.Abs(got-want) > 6 {
			t.Errorf("at %v: %.1f, want %.1f", a, got, want)
		}
	}
}

func TestFitIsDeterministic(t *testing.T) {
	table := syntheticTable(500, 8, func(a, b float64, r *rand.Rand) float64 { return yes(a*b > 0.3*r.Float64()) })
	o := Options{Trees: 10, Leaves: 6, Rate: 0.3, Rows: 0.6, Columns: 0.5, Seed: 1}
	a, b := fit(t, table, o), fit(t, table, o)
	if !reflect.DeepEqual(a, b) {
		t.Error("two runs differ")
	}
	o.Seed = 2
	if c := fit(t, table, o); reflect.DeepEqual(a, c) {
		t.Error("the seed changes nothing")
	}
}

func TestForestRoundTripsThroughJSON(t *testing.T) {
	table := syntheticTable(1000, 9, func(a, _ float64, r *rand.Rand) float64 { return yes(a > 0.8*r.Float64()) })
	made := fit(t, table, Options{Trees: 30, Leaves: 8, Rate: 0.3, L2: 1})
	written, err := json.Marshal(made)
	if err != nil {
		t.Fatal(err)
	}
	var f Forest
	if err := json.Unmarshal(written, &f); err != nil {
		t.Fatal(err)
	}
	for i := range table.Y {
		if x := table.row(i); f.Margin(x) != made.Margin(x) {
			t.Fatalf("%v, and %v before", f.Margin(x), made.Margin(x))
		}
	}
}

func TestScoringDoesNotAllocate(t *testing.T) {
	f := fit(t, syntheticTable(500, 10, func(a, _ float64, _ *rand.Rand) float64 { return yes(a > 0.5) }), Options{Trees: 10, Leaves: 4, Rate: 0.3})
	x := []float32{0.1, nan}
	if n := testing.AllocsPerRun(100, func() { f.Margin(x) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestFitRejectsInvalidTable(t *testing.T) {
	good := func() (Table, Options) {
		return Table{X: [][]float32{{1, 2}, {3, nan}}, Y: []float32{0, 1}, Names: []string{"a", "b"}}, Options{Trees: 1, Leaves: 2, Rate: 1}
	}
	table, o := good()
	fit(t, table, o)
	for name, spoil := range map[string]func(*Table, *Options){
		"no rows":             func(t *Table, _ *Options) { *t = Table{} },
		"short column":        func(t *Table, _ *Options) { t.X[1] = t.X[1][:1] },
		"infinite value":      func(t *Table, _ *Options) { t.X[0][0] = float32(math.Inf(1)) },
		"outcome 2":           func(t *Table, _ *Options) { t.Y[0] = 2 },
		"outcome missing":     func(t *Table, _ *Options) { t.Y[0] = nan },
		"one outcome":         func(t *Table, _ *Options) { t.Y[0] = 1 },
		"negative weight":     func(t *Table, _ *Options) { t.W = []float32{1, -1} },
		"too few weights":     func(t *Table, _ *Options) { t.W = []float32{1} },
		"too few names":       func(t *Table, _ *Options) { t.Names = t.Names[:1] },
		"no trees":            func(_ *Table, o *Options) { o.Trees = 0 },
		"no rate":             func(_ *Table, o *Options) { o.Rate = 0 },
		"not a number weight": func(t *Table, _ *Options) { t.W = []float32{1, nan} },
	} {
		table, o := good()
		spoil(&table, &o)
		if _, err := Fit(table, o); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestArbitraryTableYieldsValidForest(t *testing.T) {
	values := rapid.OneOf(rapid.Float32(), rapid.SampledFrom([]float32{0, 1, nan, math.MaxFloat32, -math.MaxFloat32}))
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(2, 40).Draw(t, "rows")
		table := Table{Names: []string{"a", "b"}, Y: make([]float32, n)}
		for range 2 {
			table.X = append(table.X, rapid.SliceOfN(values, n, n).Draw(t, "x"))
		}
		for i := range n {
			table.Y[i] = float32(i % 2)
		}
		f, err := Fit(table, Options{Trees: 3, Leaves: 5, Rate: 1, L2: 0.1, Rows: 0.7, Loss: Loss(rapid.IntRange(0, 1).Draw(t, "loss"))})
		if err != nil {
			t.Fatal(err)
		}
		if err := f.Check(); err != nil {
			t.Fatal(err)
		}
		if _, err := json.Marshal(f); err != nil {
			t.Fatal(err)
		}
	})
}

func FuzzCheckedForestNeverPanics(f *testing.F) {
	f.Add([]byte(`{"names":["a","b"],"bias":-3,"roots":[0,3],"test":[3,0,0,0],"split":[0.5,0,0,0],"right":[2,0,0,0],"value":[0,-1,1,0.1]}`))
	f.Add([]byte(`{"names":["a"],"roots":[0],"test":[0],"split":[0],"right":[-1],"value":[0]}`))
	f.Add([]byte(`{"names":[],"roots":[0],"test":[0,0,0],"split":[0,0,0],"right":[2,0,0],"value":[0,0,0]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		var m Forest
		if json.Unmarshal(b, &m) != nil || m.Check() != nil {
			return
		}
		for _, v := range []float32{0, nan, float32(math.Inf(-1)), math.MaxFloat32} {
			x := make([]float32, len(m.Names))
			for i := range x {
				x[i] = v
			}
			if got := m.Margin(x); math.IsNaN(got) || math.IsInf(got, 0) {
				t.Fatalf("margin %v", got)
			}
		}
	})
}

func BenchmarkMargin(b *testing.B) {
	f := fit(b, syntheticTable(5000, 11, func(a, c float64, r *rand.Rand) float64 { return yes(a*c > 0.3*r.Float64()) }), Options{Trees: 100, Leaves: 8, Rate: 0.1})
	x := []float32{0.3, 0.6}
	for b.Loop() {
		f.Margin(x)
	}
}
