package main

import (
	"strings"
	"testing"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/forestall/forestall/api/forestallpb"
)

// service holds the responses for a healthy service with three instances on one host.
type service struct {
	responses
	response *pb.GetGroupResponse
	group    *pb.Group
	probes   *pb.ListProbeResultsResponse
}

func newService() service {
	const reason = "all of its instances are on e1, and no standby rule names another host or environment that could take over"
	g := &pb.Group{
		Spec: &pb.GroupSpec{Id: "web", Instances: 3}, State: "Active", ConfigStatus: "applied", OfferedBy: []string{"e1", "e2", "w1", "w2"},
		Protection: &pb.Protection{State: "unprotected", Reason: reason, Remedy: "add a host", Environment: &pb.ProtectionLevel{State: "unprotected", Reason: reason}},
		Route:      &pb.Route{Version: 3, Listen: &pb.ListenSpec{Address: "127.0.0.1:8080"}},
	}
	probes := &pb.ListProbeResultsResponse{}
	history := &pb.GetHistoryResponse{Series: []*pb.HistorySeries{{Resource: "removed", Signal: "router.requests", Times: []uint32{2}, Values: []float32{500}}}}
	for _, n := range []string{"1", "2", "3"} {
		id, address := "web-"+n, "10.0.0.1:2000"+n
		g.Resources = append(g.Resources, &pb.Resource{Id: id, State: "Active", Role: "serving", Health: "healthy", Phase: "steady", Environment: "east", Node: "e1", Address: address, Reason: "activated"})
		g.Scores = append(g.Scores, &pb.FailureScore{Resource: id, Percent: 1})
		g.Route.Endpoints = append(g.Route.Endpoints, &pb.Endpoint{Resource: id, Address: address, Weight: 100})
		probes.Results = append(probes.Results, &pb.ProbeResult{Resource: id, Probe: "page", Node: "e1", Result: "passing"})
		for signal, value := range map[string]float32{"router.requests": 40, "router.errors": 0.2, "router.latency": 0.012} {
			history.Series = append(history.Series, &pb.HistorySeries{Resource: id, Signal: signal, Times: []uint32{2, 4}, Values: []float32{9, value}})
		}
	}
	drill := &pb.Decision{Group: "web", Class: "drill", Reason: "a drill is blocked", Cost: 1, Guards: []*pb.Guard{{Name: "capacity"}}}
	r, rollout := &pb.GetGroupResponse{Group: g, Decision: drill}, &pb.Operation{Kind: "rollout"}
	return service{response: r, group: g, probes: probes, responses: responses{
		"GetGroup": r, "ListHolds": &pb.ListHoldsResponse{}, "ListProbeResults": probes, "GetHistory": history,
		"Explain": &pb.ExplainResponse{Decision: drill}, "Plan": &pb.PlanResponse{Decisions: []*pb.Decision{drill}},
		"ListGroups": &pb.ListGroupsResponse{Groups: []*pb.Group{g}}, "GetStatus": &pb.GetStatusResponse{Leader: "s1", Groups: 1},
		"ListOperations": &pb.ListOperationsResponse{Operations: []*pb.Operation{rollout}}, "GetOperation": &pb.GetOperationResponse{Operation: rollout},
	}}
}

// output runs a command line that must succeed and print each of the texts.
func (s service) output(t *testing.T, line string, texts ...string) string {
	t.Helper()
	r := s.run(t.Context(), line)
	r.expect(t, 0)
	for _, text := range texts {
		if !strings.Contains(r.out, text) {
			t.Errorf("%s lacks %q:\n%s", line, text, r.out)
		}
	}
	return r.out
}

func TestDescribeOfHealthyGroupFitsHalfAScreen(t *testing.T) {
	out := newService().output(t, "group describe web")
	if n := strings.Count(out, "\n"); n > 21 {
		t.Errorf("%d lines", n)
	}
	for line := range strings.SplitSeq(out, "\n") {
		if utf8.RuneCountInString(line) > 100 {
			t.Errorf("too wide: %s", line)
		}
	}
	golden(t, "healthy-group-describe", out)
}

func TestDescribeShowsProblemsWithoutVerbose(t *testing.T) {
	for want, change := range map[string]func(service){
		"pending restart":             func(s service) { s.group.ConfigStatus = "pending_restart" },
		"health unknown":              func(s service) { s.group.Resources[0].Health = "unknown" },
		"failure expected":            func(s service) { s.group.Scores[1].ToFailure = &pb.Forecast{} },
		"STALE":                       func(s service) { s.group.Scores[1].Stale = true },
		"page: 2 passing, 1 stale":    func(s service) { s.probes.Results[0].Result = "stale" },
		"env loss":                    func(s service) { s.group.Protection.State = "protected" },
		"forestall group restart web": func(s service) { s.response.Decision.Class = "recommend-restart" },
		"50 %":                        func(s service) { s.group.Resources[0].State = "Failed" },
		"ineffective": func(s service) {
			s.group.Remedies = []*pb.RemedyAttempt{{Result: "ineffective", At: timestamppb.Now()}}
		},
		"no space": func(s service) {
			s.response.Operations = []*pb.Operation{{State: "failed", Error: "no space", EndedAt: timestamppb.Now()}}
		},
		"WARNING: missing": func(s service) {
			s.responses["GetResource"] = &pb.GetResourceResponse{Watched: []*pb.WatchedSeries{{State: "missing"}}}
		},
	} {
		s := newService()
		change(s)
		s.output(t, "group describe web", want)
	}
}

func TestFaultComesFirst(t *testing.T) {
	s := newService()
	s.group.State, s.group.Protection = "Degraded", &pb.Protection{State: "protected"}
	r, p := s.group.Resources[1], s.probes.Results[1]
	r.State, r.Health, r.Reason = "Degraded", "degraded", "score 45"
	p.Result, p.Message = "failing", "status 503"
	for line, want := range map[string]string{
		"group describe web": "fault       web-2 is Degraded: score 45; probe page fails from e1: status 503\n",
		"explain web":        "web-2 is Degraded: score 45; probe page fails from e1: status 503\nweb is Degraded; no move is planned\n",
	} {
		if out := s.output(t, line); !strings.HasPrefix(out, want) {
			t.Errorf("%s:\n%s", line, out)
		}
	}
}

func TestMissingInstancesAreCounted(t *testing.T) {
	for _, line := range []string{"group list", "explain web"} {
		s := newService()
		if out := s.output(t, line); strings.Contains(out, "of 3") {
			t.Errorf("%s counts a complete group:\n%s", line, out)
		}
		s.group.Instances, s.group.Serving = 3, 1
		s.output(t, line, "1 of 3")
	}
}

func TestStatusCountsMissingInstancesInLargeFleet(t *testing.T) {
	s := newService()
	s.responses["GetStatus"] = &pb.GetStatusResponse{Leader: "s1", Groups: 2000}
	s.responses["ListGroupSummaries"] = &pb.ListGroupSummariesResponse{Total: 2000, Groups: []*pb.GroupSummary{
		{Id: "web", Instances: 3, Serving: 1}, {Id: "api", Instances: 3, Serving: 3}, {Id: "batch", State: "Stopped"},
	}}
	s.output(t, "status", "  web has 1 of 3 instances\n")
}

func TestInstancesAreCountedForOlderServer(t *testing.T) {
	s := newService()
	s.group.Resources[1].State = "Failed"
	s.output(t, "group describe web", "2 of 3")
}

func TestStoppedServiceIsNotShownAsFailing(t *testing.T) {
	s := newService()
	g := s.group
	g.Spec.State, g.State, g.Instances, g.Serving, g.Protection = "stopped", "Stopped", 0, 0, nil
	for i, r := range g.Resources {
		r.State, r.Stopped, r.Health = "Stopped", true, "unknown"
		g.Scores[i].Stale, s.probes.Results[i].Result = true, "failing"
	}
	for _, line := range []string{"group describe web", "explain web"} {
		out := s.output(t, line, "Stopped", "forestall group start web")
		for _, text := range []string{"0 of ", "failing", "STALE", "health unknown"} {
			if strings.Contains(out, text) {
				t.Errorf("%s shows %q:\n%s", line, text, out)
			}
		}
	}
}

func TestClientTrafficIsShownIfReported(t *testing.T) {
	for _, line := range []string{"group describe web", "rollout status web"} {
		s := newService()
		s.output(t, line, "120.0 requests/s, 0.5 % errors, p95 latency up to 12ms", "33 %")
		delete(s.responses, "GetHistory")
		if out := s.output(t, line); strings.Contains(out, "clients") {
			t.Errorf("%s:\n%s", line, out)
		}
	}
}
