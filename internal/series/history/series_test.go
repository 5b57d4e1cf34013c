package history

import (
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
)

const epoch = 1767571200 // a Monday at midnight

// ramp returns a history whose value is the number of hours since epoch.
func ramp(from, until, step int64) *Series {
	s := new(Series)
	for at := from; at < until; at += step {
		s.Add(epoch+at, float64(at)/3600)
	}
	return s
}

func TestKeepsNinetyDaysWithin64kB(t *testing.T) {
	s := ramp(0, 200*Day, Minute)
	for at := range 2000 * Minute {
		s.MarkRestart(epoch + at)
	}
	if kept := s.Newest() - s.Start(); kept < 90*Day || kept > Retention {
		t.Errorf("kept %d days", kept/Day)
	}
	data, err := s.MarshalBinary()
	if err != nil || len(data) > 42000 {
		t.Fatalf("encoded in %d bytes, error %v", len(data), err)
	}
	var read Series
	if err := read.UnmarshalBinary(data); err != nil || !reflect.DeepEqual(&read, s) {
		t.Errorf("the decoded history differs, error %v", err)
	}
}

func TestSinceCoversEachSampleOnceAtTheFinestResolution(t *testing.T) {
	for _, length := range []int64{5 * Minute, 3 * Hour, 7*Hour + 3*Minute, 16*Day + 17*Minute} {
		s := ramp(23*Minute, 23*Minute+length, 20)
		all := slices.Collect(s.Since(0))
		for i, b := range all[1:] {
			if b.Start != all[i].End || b.End-b.Start > all[i].End-all[i].Start {
				t.Fatalf("%d s: bucket %v follows %v", length, b, all[i])
			}
		}
		first, last := all[0], all[len(all)-1]
		if first.Low != float32(23.0/60) || last.End != epoch+23*Minute+length || last.End-last.Start != Minute {
			t.Errorf("%d s: from %v to %v", length, first, last)
		}
	}
}

func TestDownsampledRangesAreSimilarAtAnySamplingInterval(t *testing.T) {
	fine, coarse := ramp(0, 20*Day, 10), ramp(0, 20*Day, 5*Minute)
	for _, size := range []int64{5 * Minute, Hour, Day} {
		a, _ := fine.Blocks(fine.Newest(), size, 18)
		b, _ := coarse.Blocks(fine.Newest(), size, 18)
		for i := range a {
			if math.Abs(float64(a[i].Low-b[i].Low)) > 0.1 || math.Abs(float64(a[i].High-b[i].High)) > 0.1 {
				t.Errorf("block %d of %d s: %v and %v", i, size, a[i], b[i])
			}
		}
	}
}

func TestWrongClockAtBootDoesNotEraseTheHistory(t *testing.T) {
	s := ramp(0, 3*Day, Minute)
	for at := range 10 * Minute {
		s.Add(1+at, 0)
	}
	s.Add(epoch+3*Day, 72)
	if !reflect.DeepEqual(s, ramp(0, 3*Day+1, Minute)) {
		t.Error("samples from 1970 changed the history")
	}
}

func TestHistoryFollowsACorrectedClock(t *testing.T) {
	s := ramp(0, 3*Day, Minute)
	s.Add(epoch+2*Day, 1)
	if all := slices.Collect(s.Since(0)); s.Start() != epoch || all[len(all)-1] != (Bucket{epoch + 2*Day, epoch + 2*Day + Minute, Range{1, 1}}) {
		t.Errorf("a day back: starts at %d, ends with %v", s.Start(), all[len(all)-1])
	}
	for at := range 2 * Hour {
		s.Add(epoch-Week+at, 2)
	}
	if s.Start() != epoch-Week+Hour {
		t.Errorf("before all of the history: starts at %d", s.Start())
	}
}

func TestBackfillAddsOnlyTheTimeBeforeTheFirstSample(t *testing.T) {
	s, older := ramp(20*Day, 21*Day, Minute), ramp(0, 20*Day, Minute)
	older.Add(epoch+20*Day+Hour, -1)
	older.MarkRestart(epoch + Day)
	s.Backfill(older)
	if want := ramp(0, 21*Day, Minute); !slices.Equal(slices.Collect(s.Since(0)), slices.Collect(want.Since(0))) {
		t.Error("the result differs from an uninterrupted history")
	}
	if !s.Restarted(epoch, epoch+Day) || s.Restarted(epoch+Day+1, s.Newest()) {
		t.Error("the restart is not at its time")
	}
}

func TestDamagedEncodingIsRejectedOrUsable(t *testing.T) {
	data, err := ramp(0, Hour, Minute).MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	for n := range data {
		if new(Series).UnmarshalBinary(data[:n]) == nil {
			t.Fatalf("accepted the first %d of %d bytes", n, len(data))
		}
	}
	r := rand.New(rand.NewPCG(1, 0))
	for range 2000 {
		damaged := slices.Clone(data)
		damaged[r.IntN(64)] = byte(r.Uint32())
		var s Series
		if s.UnmarshalBinary(damaged) != nil {
			continue
		}
		s.Add(epoch+2*Hour, 1)
		for b := range s.Since(0) {
			if invalid(b.Range) {
				t.Fatalf("bucket %v", b)
			}
		}
	}
}
