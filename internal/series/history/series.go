// Package history keeps the lowest and highest values of a series for more than 90 days, at a
// resolution that decreases with age. Its buckets are defined in time, so the content hardly
// depends on the sampling step. Times are Unix seconds.
package history

import (
	"iter"
	"math"
	"slices"
)

// Durations in seconds.
const (
	Minute int64 = 60
	Hour         = 60 * Minute
	Day          = 24 * Hour
	Week         = 7 * Day

	// Retention is how long the coarsest buckets are kept.
	Retention = 92 * Day
)

// resolutions lists the history's storage tiers from finest to coarsest. Every sample is added
// to all tiers.
var resolutions = [...]struct{ width, span int64 }{
	{Minute, 6 * Hour},
	{10 * Minute, 15 * Day},
	{Hour, Retention},
}

const (
	maxRestarts = 512
	// clockPatience is how long samples from before the start of the history are ignored. A
	// host may boot with a wrong clock, and then correct it.
	clockPatience = Hour
)

// Range holds the lowest and highest value in an interval.
type Range struct{ Low, High float32 }

var empty = Range{float32(math.Inf(1)), float32(math.Inf(-1))}

// Known reports whether the interval had any sample.
func (r Range) Known() bool { return r.Low <= r.High }

// union avoids min and max, whose handling of NaN makes them several times slower.
func (r Range) union(o Range) Range {
	if o.Low < r.Low {
		r.Low = o.Low
	}
	if o.High > r.High {
		r.High = o.High
	}
	return r
}

// Bucket is the range of the values from Start until End.
type Bucket struct {
	Start, End int64
	Range
}

// Series is the history of one series. The zero value is empty. It is not safe for concurrent use.
type Series struct {
	tiers    [len(resolutions)]tier
	restarts []int64 // in increasing order
	newest   int64   // time of the latest sample
	// strayFrom is the timestamp of the first sample in the current run of samples that were
	// ignored because they predate the history, or 0.
	strayFrom int64
}

type tier struct {
	first   int64 // index of buckets[0], counted in widths since 1970
	buckets []Range
}

func (t *tier) end() int64 { return t.first + int64(len(t.buckets)) }

func (t *tier) at(index int64) Range {
	if index < t.first || index >= t.end() {
		return empty
	}
	return t.buckets[index-t.first]
}

// add merges r into a bucket, and keeps at most size buckets.
func (t *tier) add(index, size int64, r Range) {
	switch {
	case len(t.buckets) == 0 || index >= t.end()+size-1:
		t.first, t.buckets = index, t.buckets[:0]
	case index < t.first:
		if t.end()-index > size {
			return
		}
		t.first, t.buckets = index, append(slices.Repeat([]Range{empty}, int(t.first-index)), t.buckets...)
	case index >= t.first+size:
		drop := index - t.first - size + 1
		t.first, t.buckets = t.first+drop, slices.Delete(t.buckets, 0, int(drop))
	}
	for t.end() <= index {
		t.buckets = append(t.buckets, empty)
	}
	t.buckets[index-t.first] = t.buckets[index-t.first].union(r)
}

// Add records a sample. It ignores values that are not finite in single precision. If the clock
// has moved back by more than a minute, the later part of the history is discarded.
func (s *Series) Add(at int64, v float64) {
	if !(math.Abs(v) <= math.MaxFloat32) || at <= 0 || at < s.newest-Minute && !s.rewind(at) {
		return
	}
	s.newest, s.strayFrom = max(s.newest, at), 0
	for i, res := range resolutions {
		s.tiers[i].add(at/res.width, res.span/res.width, Range{float32(v), float32(v)})
	}
}

// rewind handles a clock that was set back: it discards the history after time at, and reports
// whether it did.
func (s *Series) rewind(at int64) bool {
	if at < s.Start() {
		if s.strayFrom == 0 || at < s.strayFrom {
			s.strayFrom = at
		}
		if at-s.strayFrom < clockPatience {
			return false
		}
	}
	for i, res := range resolutions {
		t := &s.tiers[i]
		t.buckets = t.buckets[:max(0, min(at/res.width, t.end())-t.first)]
	}
	s.newest, s.restarts = at, slices.DeleteFunc(s.restarts, func(r int64) bool { return r > at })
	return true
}

// Start returns the start of the oldest bucket, or 0 if the history is empty.
func (s *Series) Start() int64 {
	for b := range s.Since(0) {
		return b.Start
	}
	return 0
}

// Newest returns the time of the latest sample, or 0.
func (s *Series) Newest() int64 { return s.newest }

// MarkRestart records that the measured process ended, so that the drop which follows is not
// taken for a recovery.
func (s *Series) MarkRestart(at int64) {
	if n := len(s.restarts); n > 0 && at < s.restarts[n-1]+Minute {
		return
	}
	s.restarts = append(s.restarts, at)
	s.restarts = s.restarts[max(0, len(s.restarts)-maxRestarts):]
}

// Restarted reports whether a restart was marked from one time until another, inclusive.
func (s *Series) Restarted(from, until int64) bool {
	i, _ := slices.BinarySearch(s.restarts, from)
	return i < len(s.restarts) && s.restarts[i] <= until
}

// Restarts returns the times of the marked restarts in increasing order. The caller must not modify them.
func (s *Series) Restarts() []int64 { return s.restarts }

// Since yields the buckets that have samples and end after from, oldest first. Each interval
// comes at the finest resolution that is still kept.
func (s *Series) Since(from int64) iter.Seq[Bucket] {
	return func(yield func(Bucket) bool) {
		from := from
		for i := len(resolutions) - 1; i >= 0; i-- {
			t, width := &s.tiers[i], resolutions[i].width
			end := t.end()
			if i > 0 && len(s.tiers[i-1].buckets) > 0 {
				end = min(end, s.handOver(i))
			}
			for index := max(t.first, from/width); index < end; index++ {
				if r := t.at(index); r.Known() && !yield(Bucket{index * width, (index + 1) * width, r}) {
					return
				}
			}
			from = max(from, end*width)
		}
	}
}

// Buckets returns what Since yields.
func (s *Series) Buckets(from int64) []Bucket {
	most := 0
	for i := range s.tiers {
		most += len(s.tiers[i].buckets)
	}
	return slices.AppendSeq(make([]Bucket, 0, most), s.Since(from))
}

// RangeSince returns the range of the buckets that end after from.
func (s *Series) RangeSince(from int64) Range {
	all := empty
	for b := range s.Since(from) {
		all = all.union(b.Range)
	}
	return all
}

// handOver returns the index of the first bucket of tier i whose samples are also in the next
// finer tier.
func (s *Series) handOver(i int) int64 {
	finer := &s.tiers[i-1]
	ratio := resolutions[i].width / resolutions[i-1].width
	index, rest := finer.first/ratio, empty
	for k := finer.first; k < (index+1)*ratio; k++ {
		rest = rest.union(finer.at(k))
	}
	if rest == s.tiers[i].at(index) {
		return index
	}
	return index + 1
}

// Blocks returns the ranges of n consecutive intervals of the given size, oldest first. The last
// one includes now, and end is where it ends. size must be a multiple of a minute, and of ten
// minutes or an hour if the blocks span more than six hours or 15 days.
func (s *Series) Blocks(now, size int64, n int) (blocks []Range, end int64) {
	const fewestBuckets = 6 // per block, so that the unfinished bucket matters little
	i := 0
	for i+1 < len(resolutions) && (resolutions[i].span < size*int64(n) || resolutions[i+1].width*fewestBuckets <= size) {
		i++
	}
	t, width := &s.tiers[i], resolutions[i].width
	each, last := max(1, size/width), now/width+1
	blocks = make([]Range, n)
	for k := range blocks {
		from := last - int64(n-k)*each
		r := empty
		for index := max(from, t.first); index < min(from+each, t.end()); index++ {
			r = r.union(t.buckets[index-t.first])
		}
		blocks[k] = r
	}
	return blocks, last * width
}

// Backfill adds what older has from before the start of s.
func (s *Series) Backfill(older *Series) {
	start := s.Start()
	if start == 0 {
		start, s.newest = math.MaxInt64, older.newest
	}
	for i, res := range resolutions {
		from := &older.tiers[i]
		for k, r := range from.buckets {
			if index := from.first + int64(k); r.Known() && index*res.width < start {
				s.tiers[i].add(index, res.span/res.width, r)
			}
		}
	}
	all := slices.Compact(slices.Sorted(slices.Values(slices.Concat(older.restarts, s.restarts))))
	s.restarts = all[max(0, len(all)-maxRestarts):]
}
