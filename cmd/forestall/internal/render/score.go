package render

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/internal/problem"
)

// Score shows a score as the sum of its contributions.
func Score(w io.Writer, s *forestallpb.FailureScore) {
	fmt.Fprintf(w, "%s: score %s %% within %s", s.GetResource(), format.Percent(s.GetPercent()), format.ProtoDuration(s.GetHorizon()))
	if s.GetCause() != "" {
		fmt.Fprintf(w, ", cause %s", s.GetCause())
	}
	fmt.Fprintf(w, ", confidence %.0f %%, %s", s.GetConfidence()*100, s.GetModel())
	if s.GetStale() {
		fmt.Fprintf(w, "; %s: this is the last known score", Staleness(s))
	}
	fmt.Fprintln(w)
	var rows [][]string
	for _, c := range s.GetWhy() {
		rows = append(rows, []string{"  " + c.GetSignal(), format.Bar(c.GetPercent()), format.Percent(c.GetPercent()), c.GetReason()})
	}
	format.Table(w, "", rows)
	if f := s.GetToFailure(); f != nil && f.GetUpper().AsDuration() == 0 {
		fmt.Fprintln(w, "  a limit has been reached")
	} else if f != nil {
		fmt.Fprintf(w, "  if it fails, then probably %s\n", problem.In(*convert.FromForecast(f)))
	}
	if x := s.GetShadow(); x != nil {
		result, role := "has no score yet", "shadow model"
		if x.GetKnown() {
			result = "scores " + format.Percent(x.GetPercent()) + " %"
		}
		if x.GetPromoted() {
			role = "anomaly model"
		}
		fmt.Fprintf(w, "  %s %s %s: %s\n", role, x.GetModel(), result, x.GetReason())
	}
}

// FalsePositives draws the estimated false-positive switchovers per week, at the group's threshold
// and at two others. The estimate is based on the group's past scores.
func FalsePositives(w io.Writer, n *forestallpb.NeedlessMoves) {
	const day = 24 * time.Hour
	watched := n.GetWatched().AsDuration()
	if len(n.GetAt()) == 0 {
		return
	}
	if watched < day {
		fmt.Fprintf(w, "\nfalse-positive switchovers at policy.activate %d: an estimate needs one day of scores (%s so far)\n", n.GetActivate(), format.Duration(watched.Truncate(time.Minute)))
		return
	}
	at := func(percent int32) (moves int32) { // uses the next lower counted threshold, which gives an upper bound
		for _, t := range n.GetAt() {
			if t.GetPercent() <= max(percent, n.GetAt()[0].GetPercent()) {
				moves = t.GetMoves()
			}
		}
		return moves
	}
	week := func(percent int32) string {
		if at(percent) == 0 {
			return "none"
		}
		return fmt.Sprintf("about %.2g a week", float64(at(percent))*float64(7*day)/float64(watched))
	}
	var others []string
	for _, p := range []int32{n.GetActivate() - 20, n.GetActivate() + 10} {
		if p > 0 && p <= 100 {
			others = append(others, fmt.Sprintf("at %d %s", p, week(p)))
		}
	}
	fmt.Fprintf(w, "\nfalse-positive switchovers at policy.activate %d: %s (%d in %s); %s\n", n.GetActivate(), week(n.GetActivate()), at(n.GetActivate()), format.Duration(watched.Truncate(day)), strings.Join(others, ", "))
}

// Staleness describes how long a score has had no new evidence.
func Staleness(s *forestallpb.FailureScore) string {
	if s.GetAge() == nil {
		return "STALE, no data received"
	}
	return "STALE for " + format.Duration(s.GetAge().AsDuration().Truncate(time.Second))
}

// WatchedSeries lists what a score does and does not cover.
func WatchedSeries(w io.Writer, all []*forestallpb.WatchedSeries) {
	if len(all) == 0 {
		return
	}
	var rows [][]string
	for _, state := range []forestall.WatchState{forestall.WatchMissing, forestall.Watched, forestall.NotWatched} {
		for _, s := range all {
			if s.GetState() == string(state) {
				rows = append(rows, []string{s.GetSeries(), format.If(state == forestall.WatchMissing, "WARNING: ") + format.Words(s.GetState()), s.GetDetail()})
			}
		}
	}
	fmt.Fprintf(w, "\nwatched series%s\n", format.If(all[0].GetResource() != "", " of "+all[0].GetResource()))
	format.Table(w, "SERIES STATUS DETAIL", rows)
}
