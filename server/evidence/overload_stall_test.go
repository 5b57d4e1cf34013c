package evidence

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

func TestDatabaseSurvivesAStallAfterAnOverload(t *testing.T) {
	p := newAsyncPair(t)
	p.grace, p.failover = 10*time.Second, forestall.Auto
	endpoint := forestall.EndpointStatus{Resource: "shop-1"}
	second := func(served, unanswered uint64, failure forestall.ProbeFailure) facts.Service {
		now := at(p.second + 1)
		endpoint.Total, endpoint.Exchanges = endpoint.Total+served+unanswered, endpoint.Exchanges+served
		endpoint.Failed, endpoint.Unanswered = endpoint.Failed+unanswered, endpoint.Unanswered+unanswered
		e := forestall.Evidence{Resource: "shop-1", Signal: "probe.write", PassedBefore: true, At: now, TTL: forestall.Duration(TTL)}
		if failure != "" {
			e.Value, e.Failure, p.written = 1, failure, p.written-100
		}
		p.leader.Report("east-1", now, []forestall.Evidence{e}, nil, nil)
		p.leader.Report("app-1", now, []forestall.Evidence{e}, nil, []forestall.RouterStatus{{Group: "shop", Endpoints: []forestall.EndpointStatus{endpoint}}})
		return p.run(1, 0).leader.observeAndView(p, at(p.second)).Seen["shop-1"].Service
	}
	play := func(seconds int, served, unanswered uint64, failure forestall.ProbeFailure) (loss facts.Service) {
		for i := range seconds {
			if loss = second(served, unanswered, failure); !loss.DueSince.IsZero() {
				t.Fatalf("a repair is due after %d s of %q: %+v", i+1, failure, loss)
			}
		}
		return loss
	}
	play(20, 10, 0, "")
	for range 5 {
		if loss := play(12, 0, 10, ""); loss.Cause != facts.ByLoad {
			t.Fatalf("during the overload: %+v", loss)
		}
		play(4, 10, 0, "")
	}
	if loss := play(6, 0, 10, forestall.ProbeNoResponse); loss.Cause != facts.ByInstance {
		t.Errorf("during the stall: %+v", loss)
	}
}

func TestRequestsThatWaitForAStalledDatabaseAreNoQueue(t *testing.T) {
	p := newAsyncPair(t)
	p.grace = 10 * time.Second
	counted := func(seconds int, failure forestall.ProbeFailure) bool {
		for range seconds {
			now := at(p.second + 1)
			e := forestall.Evidence{Resource: "shop-1", Signal: "probe.write", PassedBefore: true, At: now, TTL: forestall.Duration(TTL)}
			if failure != "" {
				e.Value, e.Failure, p.written = 1, failure, p.written-100
			}
			p.leader.Report("east-1", now, []forestall.Evidence{e}, nil, nil)
			p.run(1, 0).leader.observeAndView(p, at(p.second))
		}
		sample, _ := p.leader.TakeLoad("shop", []forestall.ResourceID{"shop-1"}, at(p.second))
		return len(sample.Instances) > 0
	}
	before, during := counted(20, ""), counted(7, forestall.ProbeNoResponse)
	if backlog, after := counted(3, ""), counted(10, ""); !before || during || backlog || !after {
		t.Errorf("counted before the stall: %t, during it: %t, with its backlog: %t, after it: %t", before, during, backlog, after)
	}
}
