package history

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"
)

var (
	start = time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	score = Meta{Group: "shop", Resource: "shop-1", Signal: Score}
)

func TestDownsamplingKeepsSpikeForADay(t *testing.T) {
	var s Store
	now := start
	s.Record(score, now, 95, true)
	for now.Sub(start) < Retention {
		now = now.Add(Step)
		s.Record(score, now, 1, true)
	}
	if day := s.Query("shop", now, Retention)[0]; len(day.Values) != 289 || day.Values[0] != 95 {
		t.Errorf("%d points, the first is %v", len(day.Values), day.Values[0])
	}
	if recent := s.Query("shop", now, time.Minute)[0]; recent.Step != Step || slices.Max(recent.Values) != 1 {
		t.Errorf("last minute: %+v", recent)
	}
	if s.Prune(now.Add(Retention + time.Second)); len(s.series) != 0 {
		t.Error("an expired series was kept")
	}
}

func TestHistoryOfDeletedGroupIsDropped(t *testing.T) {
	var s Store
	s.Record(score, start, 1, true)
	s.Record(Meta{Group: "deleted", Signal: Score}, start, 1, true)
	now := start.Add(2 * time.Minute)
	s.DropDeleted(now, func(group string) bool { return group == "shop" })
	if len(s.series) != 1 || len(s.Query("shop", now, time.Hour)) != 1 {
		t.Errorf("kept: %v", s.series)
	}
}

func TestOnlyLatestReplacedResourcesKeepTheirHistory(t *testing.T) {
	var s Store
	for i, id := range "abcdefgh" {
		for _, signal := range []string{Score, "memory"} {
			s.Record(Meta{Group: "shop", Resource: string(id), Signal: signal}, start.Add(time.Duration(i)*time.Minute), 1, true)
		}
	}
	s.Record(Meta{Group: "other", Resource: "z", Signal: Score}, start, 1, true)
	left := func(now time.Time) (ids string) {
		s.DropReplaced(now, func(id string) bool { return id == "a" })
		for _, series := range append(s.Query("shop", now, Retention), s.Query("other", now, Retention)...) {
			ids += series.Resource
		}
		return ids
	}
	if got := left(start.Add(10 * time.Minute)); got != "aabbccddeeffgghhz" {
		t.Errorf("after 10 minutes: %s", got)
	}
	if got := left(start.Add(time.Hour)); got != "aaeeffgghhz" {
		t.Errorf("after an hour: %s", got)
	}
}

func TestFollowerHistoryMatchesLeaderAfterGapsAndOverlaps(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var leader, follower Store
	now, pages := start, 0
	for _, samples := range []int{3, 2000, 1, 40, 700} {
		copied := now
		for range samples {
			now = now.Add(time.Duration(1+random.IntN(8)) * time.Second)
			for i := range 250 {
				leader.Record(Meta{Group: "shop", Resource: fmt.Sprint(i), Signal: Score}, now, random.Float64(), true)
			}
		}
		for after, more := "", true; more; more = after != "" {
			var page []Series
			page, after = leader.Export(now, now.Sub(copied)+time.Minute, after)
			pages++
			for _, series := range page {
				follower.Merge(series)
			}
		}
		for _, r := range resolutions {
			if !reflect.DeepEqual(leader.Query("shop", now, r.window), follower.Query("shop", now, r.window)) {
				t.Fatalf("the last %s differ after %d samples", r.window, samples)
			}
		}
	}
	if pages <= 5 {
		t.Error("no export needed a second page")
	}
}

func TestHistoryIsBoundedAndPrefersFailureScores(t *testing.T) {
	var s Store
	for i := range maxSeries + 1 {
		s.Record(Meta{Group: "noise", Signal: fmt.Sprint(i)}, start, 1, true)
	}
	if s.Record(score, start, 1, true); len(s.Query("shop", start, time.Minute)) != 1 {
		t.Error("metrics displaced a score")
	}
	for i := range maxSeries {
		s.Record(Meta{Group: "many", Resource: fmt.Sprint(i), Signal: Score}, start, 1, true)
	}
	if len(s.series) != maxSeries {
		t.Errorf("%d series", len(s.series))
	}
}

func TestRecordingContinuesAfterClockIsSetBack(t *testing.T) {
	var s Store
	s.Record(score, start.Add(time.Hour), 1, true)
	s.Record(score, start, 2, true)
	if got := s.Query("shop", start, time.Minute); len(got) != 1 || got[0].Values[0] != 2 {
		t.Errorf("got %+v", got)
	}
}
