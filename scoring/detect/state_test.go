package detect

import (
	"bytes"
	"math"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// trainedVector returns a Vector that has observed the given number of rows. One metric is a
// counter, and one has gaps.
func trainedVector(metrics, rows int) (*Vector, func(i int) []float64) {
	r := rand.New(rand.NewPCG(3, uint64(metrics)))
	row := func(i int) []float64 {
		x := make([]float64, metrics)
		for k := range x {
			x[k] = 10*float64(k+1) + r.NormFloat64()
		}
		if metrics > 2 {
			x[1] = float64(i*100 + r.IntN(50))
			if i%1000 < 20 {
				x[2] = math.NaN()
			}
		}
		return x
	}
	v := NewVector(metrics)
	for i := range rows {
		v.Observe(int64(i)*60, row(i))
	}
	return v, row
}

func TestVectorResumesFromSavedState(t *testing.T) {
	for _, c := range []struct{ metrics, rows int }{{1, 0}, {1, 900}, {5, 20}, {5, 3000}} {
		v, row := trainedVector(c.metrics, c.rows)
		b := v.Save([]byte("before"))
		back, rest, err := LoadVector(c.metrics, append(b[len("before"):], "after"...))
		if err != nil || string(rest) != "after" {
			t.Fatalf("%+v: %q is left, %v", c, rest, err)
		}
		if !bytes.Equal(back.Save(nil), v.Save(nil)) {
			t.Errorf("%+v: saved again, it differs", c)
		}
		for i := c.rows; i < c.rows+100; i++ {
			x := row(i)
			if d := cmp.Diff(v.Observe(int64(i)*60, x), back.Observe(int64(i)*60, x)); d != "" || v.Worst() != back.Worst() {
				t.Fatalf("%+v, row %d: %s", c, i, d)
			}
		}
	}
}

// The test data is trainedVector(3, 9000) as saved by a release that kept more of its state in
// floating point.
func TestVectorLoadsStateOfOlderRelease(t *testing.T) {
	b, err := os.ReadFile("testdata/usual-floats.bin")
	if err != nil {
		t.Fatal(err)
	}
	old, rest, err := LoadVector(3, b)
	if err != nil || len(rest) > 0 {
		t.Fatalf("%d bytes are left, %v", len(rest), err)
	}
	v, row := trainedVector(3, 9000)
	for i := 9000; i < 9100; i++ {
		x := row(i)
		got, want := old.Observe(int64(i)*60, x), v.Observe(int64(i)*60, x)
		for k := range want {
			if math.Abs(float64(got[k]-want[k])) > 0.1 {
				t.Errorf("row %d: %s is %.2f, not %.2f", i, Signals()[k], got[k], want[k])
			}
		}
	}
}

func FuzzLoadVector(f *testing.F) {
	v, _ := trainedVector(3, 900)
	f.Add(v.Save(nil))
	f.Add([]byte{stateVersion(3)})
	f.Fuzz(func(t *testing.T, b []byte) {
		v, _, err := LoadVector(3, b)
		if err != nil {
			return
		}
		for i := range 100 {
			for k, s := range v.Observe(int64(i)*60, []float64{1, float64(i), math.NaN()}) {
				if !(s >= 0 && s <= maxAnomalyScore) {
					t.Fatalf("row %d: %s is %v", i, Signals()[k], s)
				}
			}
		}
	})
}
