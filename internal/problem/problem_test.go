package problem

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

var now = time.Date(2027, 1, 4, 16, 0, 0, 0, time.UTC)

func forecast(lower, median, upper time.Duration) forestall.Forecast {
	return forestall.Forecast{Lower: forestall.Duration(lower), Median: forestall.Duration(median), Upper: forestall.Duration(upper)}
}

func TestHeadlineHasCurrentAgeAndNoOutput(t *testing.T) {
	p := Problem{Kind: ProbeFails, Subject: "web-1", Status: 502, Since: now, Detail: "probe page on e1: GET /: status 502: ⟦<html>⟧"}
	for age, want := range map[time.Duration]string{0: "", 80 * time.Second: ", for 80 s", 10 * time.Minute: ", for 10 min"} {
		if got := p.Headline(now.Add(age)); got != "web-1 returns HTTP 502 to its health check"+want {
			t.Errorf("after %v: %q", age, got)
		}
	}
	if got := p.Output(); got != "" {
		t.Errorf("an error page is shown as output: %q", got)
	}
	if p.Detail = "stdout: ⟦starting⟧; stderr: ⟦bad key⟧"; p.Output() != "⟦bad key⟧" {
		t.Errorf("got %q", p.Output())
	}
}

func TestForecastHasOneProbabilityAndNoFalsePrecision(t *testing.T) {
	p := Problem{
		Kind: Forecast, Subject: "shop-1", Name: "memory.rss.forecast", Probability: 0.5, Within: 5 * time.Minute,
		Value: 93 << 20, Limit: 128 << 20, Unit: "bytes", When: new(forecast(109*time.Second, 113*time.Second, 117*time.Second)),
	}
	const want = "shop-1 is 50 % likely to fail within 5 min: memory use is at 93 MiB of 128 MiB, and at this rate reaches that limit in about 2 min"
	if got := p.Headline(now); got != want {
		t.Errorf("got %q", got)
	}
	if got := In(forecast(3*time.Minute, 7*time.Minute, 43*time.Minute)); got != "in about 7 min (3 min to 45 min)" {
		t.Errorf("got %q", got)
	}
	const day = 24 * time.Hour
	for want, f := range map[string]forestall.Forecast{
		"around 2027-01-04 16:25 UTC": forecast(20*time.Minute, 25*time.Minute, 30*time.Minute),
		"around 2027-01-04 21:00 UTC": forecast(3*time.Hour, 5*time.Hour+7*time.Minute, 9*time.Hour),
		"around 2027-01-09":           forecast(3*day, 5*day, 9*day),
		"around 2027-01-16":           forecast(12*day, 12*day, 12*day),
	} {
		if got := Date(now, f); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestGistAndExitIgnoreQuotedOutput(t *testing.T) {
	for message, want := range map[string][2]string{
		"not running (exited with status 3); stderr: ⟦x⟧":     {"not running (exited with status 3)", "exited with status 3"},
		"not running (ended by signal 9 (killed))":            {"not running (ended by signal 9 (killed))", "was killed by signal 9"},
		"status 500: ⟦hunter2; exited with status 7⟧; retry":  {"status 500", ""},
		`not running; server log: FATAL exited with status 2`: {"not running", ""},
	} {
		if got := [2]string{Gist(message), Exit(message)}; got != want {
			t.Errorf("%q: got %q", message, got)
		}
	}
}

func TestLongWrappedMessageKeepsItsInnermostPart(t *testing.T) {
	const cause = "remaining connection slots are reserved for non-replication superuser connections (SQLSTATE 53300)"
	if got := Wrapped("probe built_in on east-1: failed to connect to `user=forestall`: 127.0.0.1:5432: server error: " + cause); got != cause {
		t.Errorf("got %q", got)
	}
}
