package evidence

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/series/history"
)

const (
	adoptOrigin = 1767571200 // a midnight
	adoptDay    = 24 * time.Hour
)

// testInstance is an instance of the group shop, on a node of its own.
type testInstance struct {
	*Pipeline
	t       *testing.T
	id      forestall.ResourceID
	standby bool
	disk    func(time.Duration) float64 // of 100; the host has the same file system
	memory  float64
}

func newTestInstance(t *testing.T, n int, disk func(time.Duration) float64) *testInstance {
	return &testInstance{Pipeline: New(Config{Node: forestall.NodeID(fmt.Sprint("node-", n))}), t: t, id: forestall.ResourceID(fmt.Sprint("shop-", n)), disk: disk, memory: 10 * float64(n)}
}

func level(v float64) func(time.Duration) float64 { return func(time.Duration) float64 { return v } }

// withDump adds a dump that grows by 40 from 02:00 to 02:20, and is deleted at 03:00.
func withDump(base float64) func(time.Duration) float64 {
	return func(at time.Duration) float64 {
		if since := at%adoptDay - 2*time.Hour; since > 0 && since < time.Hour {
			return base + min(40, 2*since.Minutes())
		}
		return base
	}
}

// run samples the instance, and returns the highest probability of its short-term forecasts.
func (in *testInstance) run(from, until, step time.Duration) (highest float64) {
	spec := forestall.GroupSpec{ID: "shop"}.WithDefaults()
	for d := from; d < until; d += step {
		at, disk := time.Unix(adoptOrigin, 0).Add(d), collect.Sample{Series: "host.disk.used", Value: in.disk(d), Limit: 100, Unit: "bytes", Role: collect.RoleUsage}
		in.Observe(collect.Batch{At: at, Samples: []collect.Sample{disk}}, forestall.GroupSpec{})
		disk.Series = "disk.used"
		samples := []collect.Sample{disk, {Series: "memory.data", Value: in.memory, Role: collect.RoleUsage}}
		for _, e := range in.Observe(collect.Batch{Resource: in.id, At: at, Samples: samples, Standby: in.standby}, spec) {
			if strings.HasSuffix(e.Signal, ".forecast") {
				highest = max(highest, e.Value)
			}
		}
	}
	return highest
}

func (in *testInstance) saved() []byte {
	data, err := in.SaveHistory(in.id)
	if err != nil {
		in.t.Fatal(err)
	}
	return data
}

func (in *testInstance) adopt(from *testInstance) {
	c, err := DecodeHistoryCopy("shop", from.saved())
	if err != nil {
		in.t.Fatal(err)
	}
	in.AdoptHistory(in.id, c)
}

func (in *testInstance) info() HistoryInfo { return in.GroupHistories("shop")[in.id] }

// wantRange checks the lowest and highest values of a series between two times.
func (in *testInstance) wantRange(series string, from, until time.Duration, low, high float64) {
	in.t.Helper()
	lowest, highest := math.Inf(1), math.Inf(-1)
	for b := range in.histories[in.id].series[series].History.Since(adoptOrigin + int64(from.Seconds())) {
		if b.End <= adoptOrigin+int64(until.Seconds()) {
			lowest, highest = min(lowest, float64(b.Low)), max(highest, float64(b.High))
		}
	}
	if math.Abs(lowest-low) > 0.1 || math.Abs(highest-high) > 0.1 {
		in.t.Errorf("%s from %s until %s is %.1f to %.1f, want %.1f to %.1f", series, from, until, lowest, highest, low, high)
	}
}

func TestPromotedStandbyRecognizesTheGroupsNightlyJob(t *testing.T) {
	const moved, dump = 3*adoptDay + 12*time.Hour, 4*adoptDay + 2*time.Hour
	old := newTestInstance(t, 1, withDump(30))
	old.run(0, moved, 5*time.Minute)
	for _, adopts := range []bool{false, true} {
		next := newTestInstance(t, 2, level(50))
		next.standby = true
		next.run(0, moved, 10*time.Minute)
		next.standby, next.disk = false, withDump(50)
		next.run(moved, moved+time.Minute, time.Minute)
		if adopts {
			next.adopt(old)
		}
		next.run(moved+time.Minute, dump-5*time.Minute, 5*time.Minute)
		if risk := next.run(dump-5*time.Minute, dump+25*time.Minute, 2*time.Second); (risk < 0.2) != adopts {
			t.Errorf("with the group's history %v, the dump has the risk %.2f", adopts, risk)
		}
	}
}

func TestAdoptedHistoryShiftsOnlyFileSystems(t *testing.T) {
	const moved = 3*adoptDay + 2*time.Hour + 30*time.Minute // during the dump
	old, next := newTestInstance(t, 1, withDump(30)), newTestInstance(t, 2, level(50))
	old.run(0, moved, 10*time.Minute)
	old.standby, old.memory = true, 1
	old.run(moved, moved+2*time.Hour, 10*time.Minute)
	next.run(moved+time.Hour, moved+2*time.Hour, 10*time.Minute)
	next.adopt(old)
	next.wantRange("disk.used", 0, moved, 50, 90)
	next.wantRange("memory.data", 0, moved+time.Hour, 10, 10)
	next.wantRange("memory.data", moved+time.Hour, 4*adoptDay, 20, 20)
	seam := adoptOrigin + int64((moved + time.Hour).Seconds())
	if !next.histories[next.id].series["memory.data"].History.Restarted(seam, seam) {
		t.Error("the seam is not marked as a restart")
	}
	if start := next.histories[""].start(); start != seam {
		t.Errorf("the host's history starts at %d, want %d", start, seam)
	}
	restarted := New(Config{})
	if err := restarted.LoadHistory(next.saved()); err != nil {
		t.Fatal(err)
	}
	if got := restarted.GroupHistories("shop")[next.id]; got != next.info() || got.Source != (Instance{"shop-1", "node-1"}) || got.Since != adoptOrigin {
		t.Errorf("after a restart: %+v, before: %+v", got, next.info())
	}
}

func TestAdoptedFileSystemIsAlignedAtItsFirstSample(t *testing.T) {
	old, next := newTestInstance(t, 1, withDump(30)), newTestInstance(t, 2, level(math.NaN()))
	old.run(0, adoptDay, 10*time.Minute)
	next.run(adoptDay, adoptDay+time.Minute, time.Minute)
	next.adopt(old)
	next.disk = level(50)
	next.run(adoptDay+time.Minute, adoptDay+3*time.Minute, time.Minute)
	next.wantRange("disk.used", 0, 2*adoptDay, 50, 90)
}

func TestLeakOnTheFormerHostIsNotForecastOnTheNewOne(t *testing.T) {
	const moved = 3 * adoptDay
	old := newTestInstance(t, 1, func(at time.Duration) float64 { return max(30, 90-20*(moved-at).Hours()) })
	old.run(0, moved, 5*time.Minute)
	next := newTestInstance(t, 2, level(50))
	next.run(moved, moved+time.Minute, time.Minute)
	next.adopt(old)
	for at := moved + time.Minute; at < moved+time.Hour; at += time.Minute {
		next.run(at, at+time.Minute, time.Minute)
		if f, _ := next.resources[next.id].series["disk.used"].longTermForecast(time.Unix(adoptOrigin, 0).Add(at)); f.Confidence >= 0.4 && f.Earliest < adoptOrigin+int64((at+6*time.Hour).Seconds()) {
			t.Fatalf("%s after the move: %+v", at-moved, f)
		}
	}
}

func TestOnlyABetterHistoryIsAdopted(t *testing.T) {
	const now = 2 * adoptDay
	instance := func(n int, standby bool, from, until time.Duration) *testInstance {
		in := newTestInstance(t, n, level(30))
		in.standby = standby
		in.run(from, until, 10*time.Minute)
		return in
	}
	next := instance(9, false, now, now+time.Minute)
	for _, step := range []struct {
		name string
		from *testInstance
		want forestall.ResourceID
	}{
		{"a young instance", instance(1, false, now-time.Hour, now), "shop-1"},
		{"a stale copy", instance(2, false, 0, now-6*time.Hour), "shop-2"},
		{"a standby", instance(3, true, 0, now), "shop-2"},
		{"the former active instance", instance(4, false, 0, now), "shop-4"},
		{"a younger instance", instance(5, false, adoptDay, now+time.Hour), "shop-4"},
	} {
		if next.adopt(step.from); next.info().Source.Resource != step.want {
			t.Errorf("after %s, the source is %+v, want %s", step.name, next.info().Source, step.want)
		}
	}
	next.wantRange("memory.data", 0, now, 40, 40)
}

func TestHistoryOfAnEarlierReleaseCountsAsTheGroups(t *testing.T) {
	old := newTestInstance(t, 1, level(30))
	old.run(0, adoptDay+time.Minute, 10*time.Minute)
	var file map[string]any
	if err := json.Unmarshal(old.saved(), &file); err != nil {
		t.Fatal(err)
	}
	delete(file, "lineage")
	delete(file, "node")
	data, _ := json.Marshal(file)
	upgraded := newTestInstance(t, 1, level(30))
	if err := upgraded.LoadHistory(data); err != nil {
		t.Fatal(err)
	}
	upgraded.run(adoptDay+time.Minute, adoptDay+2*time.Minute, time.Minute)
	if got := upgraded.info(); got.Seam != 0 || got.Rank(adoptOrigin+history.Day) != history.Day {
		t.Errorf("got %+v, want a day without a seam", got)
	}
}

func TestInvalidHistoryCopiesAreRejected(t *testing.T) {
	old := newTestInstance(t, 1, level(30))
	old.run(0, time.Hour, 10*time.Minute)
	many := ""
	for i := range maxHistories {
		many += fmt.Sprintf(`"s%d":"",`, i)
	}
	for _, c := range [][3]string{
		{`"group":"shop"`, `"group":"blog"`, "belongs to group"},
		{`"shop-1"`, `"../x"`, "resource"},
		{`"node-1"`, `"<b>"`, "node"},
		{`"since":`, `"since":-`, "out of range"},
		{`"disk.used"`, `"` + strings.Repeat("x", maxSeriesName+1) + `"`, "series name"},
		{`"disk.used":"`, `"disk.used":"AAAA`, "format"},
		{`"series":{`, `"series":{` + many, "limit is 64"},
	} {
		if _, err := DecodeHistoryCopy("shop", bytes.Replace(old.saved(), []byte(c[0]), []byte(c[1]), 1)); err == nil || !strings.Contains(err.Error(), c[2]) {
			t.Errorf("with %.30s: got %v, want %q", c[1], err, c[2])
		}
	}
}

func TestTrendOfTheHostFromBeforeTheMoveStillCounts(t *testing.T) {
	const moved = 3 * adoptDay
	old := newTestInstance(t, 1, level(30))
	old.run(0, moved, 10*time.Minute)
	next := newTestInstance(t, 2, func(at time.Duration) float64 { return 60 + at.Hours()/2 })
	next.standby = true
	next.run(0, moved, 10*time.Minute)
	next.standby = false
	next.run(moved, moved+time.Minute, time.Minute)
	next.adopt(old)
	next.run(moved+time.Minute, moved+5*time.Minute, time.Minute)
	if !slices.ContainsFunc(next.out, func(e forestall.Evidence) bool {
		return strings.HasPrefix(e.Signal, "host.") && e.ToLimit != nil && e.ToLimit.Probability > 0.8 && e.ToLimit.Median.D() < 12*time.Hour
	}) {
		t.Errorf("no forecast of the host's disk, which is full in 8 hours: %+v", next.out)
	}
}
