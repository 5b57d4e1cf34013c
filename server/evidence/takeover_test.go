package evidence

import (
	"slices"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/server/scheduler"
)

func TestReportOfFailedChecksReplacesOnlyThatOfItsNode(t *testing.T) {
	s, err := NewStore(prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	expect := func(want ...scheduler.TakeoverTarget) {
		t.Helper()
		if got := s.FailedChecks("db"); !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
	first, second := scheduler.TakeoverTarget{Node: "n1", Resource: "db-1"}, scheduler.TakeoverTarget{Node: "n2", Resource: "db-2"}
	s.ReportFailedChecks("n1", []FailedCheck{{"db", "db-1"}, {"web", ""}})
	s.ReportFailedChecks("n2", []FailedCheck{{"db", "db-2"}})
	expect(first, second)
	s.ReportFailedChecks("n1", []FailedCheck{{"web", ""}})
	expect(second)
	s.Reset()
	expect()
}
