package forecasts

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/series/forecastwire"
	"github.com/forestall/forestall/internal/series/history"
	"github.com/forestall/forestall/scoring/outlook"
	"github.com/forestall/forestall/server/fsm"
)

// results returns one node's results for a workload whose limits were never reached.
func (l *leaderFixture) results(workload string) *pb.ForecastResults {
	r := outlook.Results{Accuracy: outlook.Accuracy{Forecasts: 10, Predicted: 7, Reached: 4, Covered: 3, TrueAlerts: 1, FalseAlerts: 1}}
	r.Experience.Week = l.now.Unix() / history.Week
	for k := range r.Experience.Earlier[1] {
		r.Experience.Earlier[1][k], r.Experience.Previous[1][k] = outlook.Tally{20, 0}, outlook.Tally{20, 0}
	}
	return forecastwire.Results(outlook.Key{Workload: workload, Kind: outlook.Disk}, &r)
}

func (l *leaderFixture) reportResults(node forestall.NodeID, all ...*pb.ForecastResults) {
	l.Store.Put(node, &pb.ForecastReport{Results: all}, l.now, l.now)
}

func TestModelsAreRefittedPerWorkloadToTheResultsOfAllNodes(t *testing.T) {
	l := newLeader(t, 2)
	elected := l.now
	l.reportResults("n0", l.results("fake"), l.results("other"), l.results(""))
	l.reportResults("n1", l.results("fake"))
	if got := l.Store.Adjustments("n0", elected, l.now); got != nil {
		t.Errorf("a new leader, which may lack some results, sent %v", got)
	}
	l.now = l.now.Add(5 * time.Minute)
	got := forecastwire.FromAdjustments(l.Store.Adjustments("n0", elected, l.now))
	if a := got[outlook.Key{Workload: "fake", Kind: outlook.Disk}]; len(got) != 1 || a.Shifts[1] > -1 {
		t.Errorf("only the workload on both nodes has enough trials, but got %+v", got)
	}
	for _, c := range []struct {
		q    Query
		want []string
	}{
		{Query{}, []string{" shipped 4", "fake refitted 8", "other shipped 4"}},
		{Query{Group: "g1"}, []string{" shipped 4", "fake refitted 8"}},
		{Query{Visible: func(fsm.State, forestall.GroupID) bool { return false }}, []string{" shipped 4"}},
	} {
		models, total := l.Store.Models(l.Fleet(), c.q, l.now)
		var rows []string
		for _, m := range models {
			rows, total.Reached = append(rows, fmt.Sprint(m.GetWorkload(), " ", m.GetStatus(), " ", m.GetAccuracy().GetReached())), total.GetReached()-m.GetAccuracy().GetReached()
		}
		if !slices.Equal(rows, c.want) || total.GetReached() != 0 {
			t.Errorf("got %q and a total that is off by %d, want %q", rows, total.GetReached(), c.want)
		}
	}
	l.Update(l.now)
	if got, want := l.gauges(), []float64{0.75, 0.75, 0.75, 0, 1, 0, 0.5, 0.5, 0.5}; !slices.Equal(got, want) {
		t.Errorf("coverage, refitted and true alerts are %v, want %v", got, want)
	}
	if l.Gauges.Clear(); l.gauges() != nil {
		t.Errorf("a former leader exports %v", l.gauges())
	}
}

func TestInvalidResultsAreIgnored(t *testing.T) {
	for name, spoil := range map[string]func(*pb.ForecastResults){
		"not a number":          func(r *pb.ForecastResults) { r.Earlier[0] = float32(math.NaN()) },
		"more hits than trials": func(r *pb.ForecastResults) { r.Previous[1] = 1 },
		"another shape":         func(r *pb.ForecastResults) { r.Previous = r.GetPrevious()[1:] },
		"a future week":         func(r *pb.ForecastResults) { r.Week += 60 },
		"an unknown kind":       func(r *pb.ForecastResults) { r.Kind = "tape" },
		"control characters":    func(r *pb.ForecastResults) { r.Workload = "a\x1b[2J" },
		"coverage above 1":      func(r *pb.ForecastResults) { r.Accuracy.Covered = 5 },
	} {
		l := newLeader(t, 1)
		r := l.results("fake")
		spoil(r)
		l.reportResults("n0", r)
		if models, _ := l.Store.Models(l.Fleet(), Query{}, l.now); models != nil {
			t.Errorf("%s: got %v", name, models)
		}
	}
}
