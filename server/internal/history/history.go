// Package history keeps a day of Failure Scores and metrics in bounded memory. Each
// series is stored at three resolutions, and each interval holds its maximum, so a
// short spike stays visible after downsampling. Merging by maximum is idempotent,
// which lets servers copy history from each other in any order.
package history

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"sync"
	"time"
)

const (
	// Step is the finest resolution.
	Step = 2 * time.Second
	// Retention is the longest window that can be queried.
	Retention = 24 * time.Hour
	// Score is the signal name of the Failure Score.
	Score = "score"

	// maxSeries bounds the store. A series takes about 5 kB.
	maxSeries = 16384
	// maxNodeSeries bounds the series of nodes, which do not count towards maxSeries.
	maxNodeSeries = 6144
	// idleAfter is how long a series must be without data before it may be evicted.
	idleAfter = 15 * time.Minute
	// keptReplaced is the number of replaced resources per group whose history is kept for
	// longer than idleAfter.
	keptReplaced = 4
)

var resolutions = [...]struct{ step, window time.Duration }{
	{Step, 15 * time.Minute}, {30 * time.Second, 3 * time.Hour}, {5 * time.Minute, Retention},
}

// Meta identifies and describes a series. That of a node has no group, and the node as its resource.
type Meta struct {
	Group, Resource, Signal string
	Unit                    string
	Limit                   float64
}

func (m Meta) key() string { return m.Group + "/" + m.Resource + "/" + m.Signal }

// Series is one signal at one resolution. Times are the starts of the intervals that
// have data, in Unix seconds.
type Series struct {
	Meta
	Step   time.Duration
	Times  []uint32
	Values []float32
}

type entry struct {
	Meta
	rings   [len(resolutions)]ring
	updated time.Time
}

// Store holds the history. The zero value is empty and safe for concurrent use.
type Store struct {
	mu      sync.Mutex
	series  map[string]*entry
	ofNodes int // number of series of nodes, including any that were dropped since the last Prune
	// withMetrics holds the resources that have a series besides their score, or had one since the last Prune.
	withMetrics map[string]bool
}

// entry returns the series for m. It creates one only while the store has fewer than
// limit series.
func (s *Store) entry(m Meta, limit int) *entry {
	key := m.key()
	e := s.series[key]
	used := len(s.series) - s.ofNodes
	if m.Group == "" {
		used, limit = s.ofNodes, maxNodeSeries
	}
	if e == nil && used < limit {
		if m.Group == "" {
			s.ofNodes++
		}
		e = &entry{}
		for i, r := range resolutions {
			e.rings[i] = newRing(r.step, r.window)
		}
		if s.series == nil {
			s.series, s.withMetrics = map[string]*entry{}, map[string]bool{}
		}
		if s.series[key] = e; m.Group != "" && m.Signal != Score {
			s.withMetrics[m.Resource] = true
		}
	}
	if e != nil {
		e.Meta = m
	}
	return e
}

// Record adds a value. In a large cluster, the store stops accepting new series that show no risk
// long before it is full. A Failure Score that shows one may use the whole store.
func (s *Store) Record(m Meta, now time.Time, value float64, showsRisk bool) {
	limit := maxSeries / 4
	switch {
	case m.Signal == Score && showsRisk:
		limit = maxSeries
	case showsRisk:
		limit = maxSeries * 3 / 4
	case m.Signal == Score:
		limit = maxSeries * 5 / 8
	}
	s.record(m, now, value, limit)
}

// RecordTraffic adds a value from the routers. These leave room for the metrics that explain a score.
func (s *Store) RecordTraffic(m Meta, now time.Time, value float64) {
	s.record(m, now, value, maxSeries/2)
}

// RecordRare is like RecordTraffic for a signal that is usually 0. Its series begins with another value.
func (s *Store) RecordRare(m Meta, now time.Time, value float64) {
	limit := maxSeries / 2
	if value == 0 {
		limit = 0
	}
	s.record(m, now, value, limit)
}

func (s *Store) record(m Meta, now time.Time, value float64, limit int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entry(m, limit)
	if e == nil {
		return
	}
	for i, r := range resolutions {
		if e.updated.Sub(now) > r.window { // the clock was set back
			e.rings[i] = newRing(r.step, r.window)
		}
		e.rings[i].put(now.Unix(), float32(value))
	}
	e.updated = now
}

// Wants reports whether Record may keep a metric of a resource that does not contribute to its score.
func (s *Store) Wants(resource string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.series)-s.ofNodes < maxSeries/4 || s.withMetrics[resource]
}

// Merge adds a series that another store exported.
func (s *Store) Merge(in Series) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entry(in.Meta, maxSeries)
	for n := 0; e != nil && n < min(len(in.Times), len(in.Values)); n++ {
		at := int64(in.Times[n])
		e.updated = time.Unix(max(e.updated.Unix(), at), 0)
		for i, r := range resolutions {
			if r.step >= in.Step {
				e.rings[i].put(at, in.Values[n])
			}
		}
	}
}

// Prune drops expired series. If the store is nearly full, it also drops idle ones.
func (s *Store) Prune(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.series, func(_ string, e *entry) bool {
		idle := now.Sub(e.updated)
		return idle > Retention || idle > idleAfter && len(s.series)-s.ofNodes >= maxSeries*2/3
	})
	clear(s.withMetrics)
	s.ofNodes = 0
	for _, e := range s.series {
		if e.Group == "" {
			s.ofNodes++
		} else if e.Signal != Score {
			s.withMetrics[e.Resource] = true
		}
	}
}

// DropDeleted drops the series of groups that no longer exist. It spares recently updated
// ones, because a follower may receive a series before the group.
func (s *Store) DropDeleted(now time.Time, exists func(group string) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.series, func(_ string, e *entry) bool {
		return e.Group != "" && now.Sub(e.updated) > time.Minute && !exists(e.Group)
	})
}

// DropReplaced drops the idle series of resources that no longer exist, except for each
// group's latest few. Otherwise a group in a crash loop would fill the store.
func (s *Store) DropReplaced(now time.Time, exists func(resource string) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var replaced []*entry
	for _, e := range s.series {
		if now.Sub(e.updated) > time.Minute && !exists(e.Resource) {
			replaced = append(replaced, e)
		}
	}
	slices.SortFunc(replaced, func(a, b *entry) int {
		return cmp.Or(b.updated.Compare(a.updated), cmp.Compare(b.Resource, a.Resource))
	})
	kept := map[string][]string{} // resources by group
	for _, e := range replaced {
		switch {
		case slices.Contains(kept[e.Group], e.Resource):
		case len(kept[e.Group]) < keptReplaced:
			kept[e.Group] = append(kept[e.Group], e.Resource)
		case now.Sub(e.updated) > idleAfter:
			delete(s.series, e.key())
		}
	}
}

// Query returns a group's series at the finest resolution that covers window.
func (s *Store) Query(group string, now time.Time, window time.Duration) []Series {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []Series
	for _, e := range s.series {
		if e.Group == group {
			out = e.appendTo(out, covering(window), now.Add(-window))
		}
	}
	slices.SortFunc(out, func(a, b Series) int {
		return cmp.Or(cmp.Compare(a.Resource, b.Resource), cmp.Compare(a.Signal, b.Signal))
	})
	return out
}

// QueryAll returns a group's series at each resolution that window needs, the finest first.
func (s *Store) QueryAll(group string, now time.Time, window time.Duration) (all [][]Series) {
	for _, r := range resolutions[:covering(window)+1] {
		all = append(all, s.Query(group, now, min(window, r.window)))
	}
	return all
}

// Signals of a node.
const (
	NodeCPU    = "host.cpu.busy"
	NodeMemory = "host.memory.used"
	NodeDisk   = "host.disk.used"
)

// QueryNode returns a node's series. They are recorded too seldom for the finest resolution.
func (s *Store) QueryNode(node string, now time.Time, window time.Duration) (out []Series) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, signal := range []string{NodeCPU, NodeMemory, NodeDisk} {
		if e := s.series[Meta{Resource: node, Signal: signal}.key()]; e != nil {
			out = e.appendTo(out, max(1, covering(window)), now.Add(-window))
		}
	}
	return out
}

// Export returns one page of the data that Merge needs to reproduce the last window
// of every series. Pass next as after to get the following page; it is empty after
// the last one.
func (s *Store) Export(now time.Time, window time.Duration, after string) (out []Series, next string) {
	const pageBytes = 1 << 20
	s.mu.Lock()
	defer s.mu.Unlock()
	size := 0
	for _, key := range slices.Sorted(maps.Keys(s.series)) {
		if key <= after {
			continue
		}
		first := len(out)
		for i := range covering(window) + 1 {
			out = s.series[key].appendTo(out, i, now.Add(-window))
		}
		for _, added := range out[first:] {
			size += len(key) + 32 + 9*len(added.Times)
		}
		if size >= pageBytes {
			return out, key
		}
	}
	return out, ""
}

// covering returns the index of the finest resolution that covers window.
func covering(window time.Duration) int {
	i := 0
	for i < len(resolutions)-1 && window > resolutions[i].window {
		i++
	}
	return i
}

func (e *entry) appendTo(out []Series, resolution int, from time.Time) []Series {
	s := Series{Meta: e.Meta, Step: resolutions[resolution].step}
	r := &e.rings[resolution]
	size := int64(len(r.values))
	for n := max(from.Unix()/r.step, r.newest-size+1, 0); n <= r.newest; n++ {
		if v := r.values[n%size]; v != missing {
			s.Times, s.Values = append(s.Times, uint32(n*r.step)), append(s.Values, v)
		}
	}
	if len(s.Times) == 0 {
		return out
	}
	return append(out, s)
}

// missing is the stored value of an interval without samples. It is lower than any real value.
const missing = -math.MaxFloat32

// ring holds the newest intervals of one resolution.
type ring struct {
	step   int64 // seconds
	newest int64 // interval number since the Unix epoch
	values []float32
}

func newRing(step, window time.Duration) ring {
	return ring{step: int64(step.Seconds()), values: slices.Repeat([]float32{missing}, int(window/step)+1)}
}

func (r *ring) put(at int64, v float32) {
	n, size := at/r.step, int64(len(r.values))
	if n <= r.newest-size || math.IsNaN(float64(v)) || math.IsInf(float64(v), 0) {
		return
	}
	for skipped := max(r.newest, n-size) + 1; skipped <= n; skipped++ {
		r.values[skipped%size] = missing
	}
	r.newest = max(r.newest, n)
	r.values[n%size] = max(r.values[n%size], v)
}
