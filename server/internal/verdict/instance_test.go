package verdict

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

func TestSlowRequestIsAnOutageOnlyIfItLastsOrClientsGiveUp(t *testing.T) {
	for name, c := range map[string]struct {
		lasted time.Duration
		loss   facts.Service
		serves bool
	}{
		"clients wait":      {6 * time.Second, facts.Service{Cause: facts.ByRequest}, true},
		"clients give up":   {6 * time.Second, facts.Service{Cause: facts.ByRequest, GivenUp: true}, false},
		"clients wait long": {11 * time.Second, facts.Service{Cause: facts.ByRequest}, false},
		"a slow start":      {6 * time.Second, facts.Service{Cause: facts.ByInstance}, false},
	} {
		c.loss.Down, c.loss.Since = true, time.Unix(1e9, 0)
		now := c.loss.Since.Add(c.lasted)
		seen := &facts.Observation{At: now, Running: "yes", FailingFrom: []forestall.NodeID{"n1"}, SilentSince: c.loss.Since, Service: c.loss}
		seen.Busy, seen.BusyFor = true, forestall.Duration(30*time.Second)
		if got, why := serves(&forestall.Resource{Role: forestall.RoleServing}, seen, now); got != c.serves {
			t.Errorf("%s: serves: %t (%v)", name, got, why)
		}
	}
}

func TestOnlyAnInstanceWithAnAgentIsSaidToWorkOnItsOwnHost(t *testing.T) {
	now := time.Unix(1e9, 0)
	for _, unchecked := range []bool{false, true} {
		seen := &facts.Observation{At: now, PassingFrom: []forestall.NodeID{"n1"}, FailingFrom: []forestall.NodeID{"n2"}}
		seen.Unreachable, seen.Unchecked = true, unchecked
		_, why := serves(&forestall.Resource{Role: forestall.RoleServing, Node: "n1"}, seen, now)
		if text := why.Predicate(); strings.Contains(text, "own host") == unchecked || strings.Contains(text, "n1") != unchecked {
			t.Errorf("without an agent: %t; it %s", unchecked, text)
		}
	}
}

func TestSlowInstanceThatOthersConnectToIsNotCalledUnreachable(t *testing.T) {
	now := time.Unix(1e9, 0)
	for _, c := range []struct {
		failure                    forestall.ProbeFailure
		failedLocally, unreachable bool
	}{
		{forestall.ProbeNoResponse, true, false},
		{forestall.ProbeNoSession, true, false},
		{forestall.ProbeNoConnection, true, true},
		{forestall.ProbeNoResponse, false, true}, // as behind a link that drops large packets
	} {
		seen := &facts.Observation{At: now, PassingFrom: []forestall.NodeID{"n1"}, FailingFrom: []forestall.NodeID{"n2"}}
		seen.Unreachable, seen.Failure, seen.JustRecovered = true, c.failure, c.failedLocally
		ok, why := serves(&forestall.Resource{Role: forestall.RoleWriter, Node: "n1"}, seen, now)
		if ok || strings.Contains(why.Predicate(), "unreachable") != c.unreachable || why.OfHost() != c.unreachable {
			t.Errorf("%+v: serves: %t; it %s", c, ok, why.Predicate())
		}
	}
}
