package bubble

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/testkit/fake"
	"github.com/forestall/forestall/server"
)

const hookURL = "http://hook/SECRET-PATH"

// hook stands in for the network and a webhook behind it.
type hook struct {
	mu     sync.Mutex // guards all below
	status func(body []byte) int
	got    []hookMessage
}

type hookMessage struct {
	Type, ID, Summary string
	Firing            bool
	Alert             forestall.Alert
	Notice            struct {
		Action, Result, From, To, Reason, Downtime, Error string
		Seconds                                           float64 `json:"downtime_seconds"`
		Loss                                              string  `json:"data_loss"`
	}
	Event   string `json:"event_action"`
	Key     string `json:"dedup_key"`
	Payload struct{ Summary, Severity string }
}

func (h *hook) RoundTrip(r *http.Request) (*http.Response, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	body, _ := io.ReadAll(r.Body)
	res := &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}
	if h.status != nil {
		res.StatusCode = h.status(body)
	}
	var m hookMessage
	if res.StatusCode == http.StatusOK && json.Unmarshal(body, &m) == nil {
		h.got = append(h.got, m)
	}
	return res, nil
}

func (h *hook) respond(status func(body []byte) int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.status = status
}

func (h *hook) all(match func(hookMessage) bool) []hookMessage {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(h.got), func(m hookMessage) bool { return !match(m) })
}

func (h *hook) notices() []hookMessage {
	return h.all(func(m hookMessage) bool { return m.Type == "notice" })
}

func (h *hook) await(c *Cluster, what string, match func(hookMessage) bool) hookMessage {
	c.t.Helper()
	c.Until(3*time.Minute, what, func() bool { return len(h.all(match)) > 0 })
	return h.all(match)[0]
}

func (h *hook) awaitNotice(c *Cluster, action string) hookMessage {
	c.t.Helper()
	m := h.await(c, "the notice of a "+action, func(m hookMessage) bool { return m.Notice.Action == action })
	c.t.Logf("%s: %+v", m.Summary, m.Notice)
	return m
}

func (h *hook) awaitAlert(c *Cluster, name string, firing bool) {
	c.t.Helper()
	h.await(c, name, func(m hookMessage) bool { return m.Alert.Name == name && m.Firing == firing })
}

func upWithHook(t *testing.T) (*Cluster, *hook) {
	h := &hook{}
	c := Up(t, Config{Parts: func(p *server.Parts) { p.Webhooks = &http.Client{Transport: h} }})
	Call(c, c.API.Notifications.AddReceiver, &pb.AddReceiverRequest{Url: hookURL})
	return c, h
}

func receivers(c *Cluster) []*pb.Receiver {
	return Call(c, c.API.Notifications.ListReceivers, &pb.ListReceiversRequest{}).GetReceivers()
}

// noticesOf returns the listed notices with an action.
func noticesOf(c *Cluster, action string) []*pb.Notice {
	all := Call(c, c.API.Notifications.ListNotices, &pb.ListNoticesRequest{}).GetNotices()
	return slices.DeleteFunc(all, func(n *pb.Notice) bool { return n.GetAction() != action })
}

func changeLeader(c *Cluster) {
	old := c.Leader()
	old.Crash(true)
	c.Until(20*time.Second, "another leader", func() bool { return c.Leader() != nil })
	old.Start()
	time.Sleep(5 * time.Second)
}

// powerOffHost ends an agent and its resource, before the agent can report anything.
func powerOffHost(a *Agent, id forestall.ResourceID) {
	a.Crash(true)
	a.Driver.Kill(id)
}

// serviceWithStandby returns the agent of a service's active instance.
func serviceWithStandby(c *Cluster) *Agent {
	s := spec("shop")
	s.Standbys[0].When.Always = true
	placed(c, s)
	time.Sleep(30 * time.Second)
	return c.On(activeNode(c, "shop"))
}

func TestFailoverSendsOneNoticeDespiteLeaderChangesAndReceiverOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, h := upWithHook(t)
		lost := serviceWithStandby(c)
		h.respond(func([]byte) int { return http.StatusServiceUnavailable })
		c.Leader().Crash(true)
		powerOffHost(lost, "shop-1")
		time.Sleep(90 * time.Second)
		for _, s := range c.Servers {
			if !s.Runs() {
				s.Start()
			}
		}
		time.Sleep(5 * time.Second)
		changeLeader(c)
		if r := receivers(c)[0]; r.GetPending() == 0 || r.GetFailingSince() == nil || firing(c, "ReceiverFailing", "webhook") == "" {
			t.Errorf("the outage is not visible: %v", r)
		}
		h.respond(nil)
		n := h.awaitNotice(c, "failover").Notice
		if n.Result != "succeeded" || n.From != string(lost.Node) || n.To != string(activeNode(c, "shop")) || n.Reason == "" || !strings.HasPrefix(n.Downtime, "not measured") {
			t.Errorf("%+v", n)
		}
		h.awaitAlert(c, "AgentSilent", true)
		h.awaitAlert(c, "ReceiverFailing", false)
		changeLeader(c)
		time.Sleep(30 * time.Second)
		seen := map[string]bool{}
		for _, m := range h.all(func(hookMessage) bool { return true }) {
			if seen[m.ID] {
				t.Errorf("sent twice: %+v", m)
			}
			seen[m.ID] = true
		}
		if len(h.notices()) != 1 || len(noticesOf(c, "failover")) != 1 {
			t.Errorf("notices: %+v", h.notices())
		}
	})
}

func TestNoticeHasTheDowntimeThatClientsSaw(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		in := webService(instanceHang, time.Minute)
		in.groups[0].DependsOn, in.groups = nil, in.groups[:1]
		in.groups[0].WriterPolicy, in.groups[0].Listen.Protocol = forestall.Single, ""
		got := startIncident(t, in, forestall.Auto).play(0).got[in.groups[0].ID]
		var down time.Duration
		for i := 1; i < len(got.Responses); i++ {
			down = max(down, got.Responses[i].Sub(got.Responses[i-1]))
		}
		if down < 3*time.Second || len(got.Notices) != 1 || (got.Notices[0].GetDowntimeEstimate().AsDuration()-down).Abs() > 1500*time.Millisecond {
			t.Errorf("the clients got no response for %s: %v", down, got.Notices)
		}
	})
}

func TestFailedFailoverIsNoticedOnceWithItsCause(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, h := upWithHook(t)
		s := spec("shop")
		s.WriterPolicy, s.Standbys[0].When.Always = forestall.Single, true
		data := &fake.Data{}
		for _, a := range c.Agents {
			a.Driver.Data = data
		}
		id := placed(c, s)
		time.Sleep(30 * time.Second)
		source := c.On(activeNode(c, "shop"))
		for _, a := range c.Agents {
			broken := slices.Repeat([]fake.Outcome{{Err: errors.New("bad configuration")}}, 6)
			a.Driver.Next(forestall.VerbActivate, broken...)
			a.Driver.Next(forestall.VerbRestart, broken...)
		}
		source.Driver.Kill(id)
		h.await(c, "the recovery", func(m hookMessage) bool { return m.Notice.Action == "failover" && m.Notice.Result == "succeeded" })
		all := h.all(func(m hookMessage) bool { return m.Notice.Action == "failover" })
		if n := all[0].Notice; len(all) != 2 || n.From == n.To || !strings.Contains(n.Error, "bad configuration") {
			t.Errorf("%+v", all)
		}
		if n := all[len(all)-1].Notice; n.Seconds != 0 || !strings.HasPrefix(n.Downtime, "not measured") {
			t.Errorf("no router has counted the outage: %+v", n)
		}
	})
}

func TestRestartsAreNoticedWithAndWithoutALeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, h := upWithHook(t)
		s := spec("shop")
		s.Standbys = nil
		id := placed(c, s)
		host := c.On(activeNode(c, "shop"))
		time.Sleep(30 * time.Second)
		host.Driver.Kill(id)
		if n := h.awaitNotice(c, "restart").Notice; n.Result != "succeeded" || n.From != string(host.Node) || n.To != n.From {
			t.Errorf("%+v", n)
		}
		time.Sleep(3 * time.Minute)
		for _, s := range c.Servers {
			c.must(s.Stop())
		}
		host.Driver.Kill(id)
		time.Sleep(20 * time.Second)
		for _, s := range c.Servers {
			s.Start()
		}
		time.Sleep(40 * time.Second)
		if all := h.notices(); len(all) != 2 || !strings.Contains(all[1].Notice.Reason, "no leader responded") {
			t.Errorf("%+v", all)
		}
	})
}

func TestScalingIsNoticedOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, h := upWithHook(t)
		s := spec("shop")
		s.MaxInstances, s.Standbys[0].RequestsPerSecond = 2, 100
		placed(c, s)
		sendRequests(c.Agents[0].Sink).Store(150)
		n := h.awaitNotice(c, "scale").Notice
		time.Sleep(30 * time.Second)
		if n.From != "1" || n.To != "2" || n.Reason == "" || len(h.notices()) != 1 || len(c.Group("shop").Route.Endpoints) != 2 {
			t.Errorf("%+v", h.notices())
		}
	})
}

func TestMessageThatAReceiverCannotTakeBlocksNoOther(t *testing.T) {
	t.Parallel()
	for _, status := range []int{http.StatusBadRequest, http.StatusInternalServerError} {
		synctest.Test(t, func(t *testing.T) {
			c, h := upWithHook(t)
			h.respond(func(body []byte) int {
				if bytes.Contains(body, []byte("west-1")) {
					return status
				}
				return http.StatusOK
			})
			for _, node := range []forestall.NodeID{"west-1", "west-2"} {
				c.must(c.On(node).Stop())
				time.Sleep(20 * time.Second)
			}
			h.awaitAlert(c, "AgentSilent", true)
			c.Until(2*time.Minute, "an empty queue", func() bool { return receivers(c)[0].GetPending() == 0 })
		})
	}
}

func TestReceiversAreTestedKeptSecretAndRestored(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, h := upWithHook(t)
		api := c.API.Notifications
		if again := Call(c, api.AddReceiver, &pb.AddReceiverRequest{Url: hookURL}); again.GetChanged() || len(h.all(func(m hookMessage) bool { return m.Type == "test" })) != 1 {
			t.Errorf("a repeat: %v", again)
		}
		h.respond(func([]byte) int { return http.StatusNotFound })
		second := &pb.AddReceiverRequest{Url: hookURL + "-2", Secret: "SECRET-KEY"}
		_, refusal := Try(c, api.AddReceiver, second)
		if refusal == nil || len(receivers(c)) != 1 {
			t.Fatalf("after a failed test: %v, %v", refusal, receivers(c))
		}
		second.Force = true
		if r := Call(c, api.AddReceiver, second).GetReceiver(); r.GetName() != "webhook-2" || r.GetLastDelivery().GetError() == "" {
			t.Errorf("with force: %v", r)
		}
		h.respond(nil)
		Call(c, api.RemoveReceiver, &pb.RemoveReceiverRequest{Name: "webhook-2"})

		file := saved(c)
		wipeServers(c)
		Call(c, c.API.RestoreSnapshot, stage(c, file))
		c.must(c.On("west-2").Stop())
		h.awaitAlert(c, "AgentSilent", true)

		viewer := newUser(c, "vi", forestall.RoleBinding{Role: "viewer"})
		wantDenied(c, viewer.Notifications.AddReceiver, second)
		newUser(c, "ann", forestall.RoleBinding{Role: "approver"})
		Call(c, c.API.Security.SetApprovalPolicy, &pb.SetApprovalPolicyRequest{Required: true})
		wantPending(c, api.AddReceiver, second)
		h.awaitAlert(c, "ChangeAwaitsApproval", true)
		shown := fmt.Sprint(refusal, receivers(c), Call(c, c.API.ListEvents, &pb.ListEventsRequest{}), Call(c, c.API.Security.ListApprovals, &pb.ListApprovalsRequest{}),
			Call(c, c.API.Security.ListAuditRecords, &pb.ListAuditRecordsRequest{}), h.all(func(hookMessage) bool { return true }))
		for _, r := range c.State().SecurityRecords("") {
			if r.Backup {
				shown += string(r.Value)
			}
		}
		if strings.Contains(shown, "SECRET") || len(receivers(c)) != 1 {
			t.Errorf("a secret is shown, or a removed receiver is back: %s", shown)
		}
	})
}

func TestNoticeOfACrossSiteFailoverStatesItsDataLoss(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		s.federate(true)
		s.east.Apply(crossSite(1, "west.main"))
		s.untilProtected(1)
		s.powerOff(s.east)
		s.untilAvailable(time.Minute)
		time.Sleep(2 * time.Second)
		all := noticesOf(s.west, "failover")
		if len(all) != 1 || all[0].GetFrom() != "east-1" || all[0].GetTo() != "west-1" || all[0].GetDataLoss() != "none" {
			t.Errorf("%v", all)
		}
	})
}

func TestNoticeOfAnAsynchronousFailoverAdmitsDataLoss(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := replicated(0, 1)
		s.Policy.AutonomyFor = map[forestall.OperationKind]forestall.Autonomy{forestall.Failover: forestall.Auto}
		c, _, writer, _ := upWithPair(t, s)
		powerOffHost(c.On(writer.Node), writer.ID)
		c.Until(2*time.Minute, "the notice", func() bool { time.Sleep(time.Second); return len(noticesOf(c, "failover")) > 0 })
		if n := noticesOf(c, "failover")[0]; n.GetResult() != "succeeded" || n.GetDataLoss() != "possible" || n.GetSeverity() != "critical" {
			t.Errorf("%v", n)
		}
	})
}
