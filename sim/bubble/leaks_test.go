package bubble

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	pb "github.com/forestall/forestall/api/forestallpb"
)

func TestGroupWithoutAnInstanceReservesItsNames(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		shop := manualSpec("shop")
		shop.Policy.Autonomy = forestall.Observe
		shop.Listen = &forestall.ListenSpec{Address: "127.0.0.1:8080", Protocol: forestall.ProtocolHTTP, Hosts: []string{"shop.example.com"}}
		c.Apply(shop)
		time.Sleep(5 * time.Second)
		if r := c.On("west-1").Sink.Route("shop"); !slices.Equal(r.Listen.Hosts, shop.Listen.Hosts) || len(r.Endpoints) > 0 || r.Listen.HoldMax != 0 {
			t.Errorf("before the first instance: %+v", r)
		}
		shop.Policy.Autonomy = forestall.Recommend
		placed(c, shop)
		c.Until(5*time.Second, "the route", func() bool {
			r := c.On("west-1").Sink.Route("shop")
			return len(r.Endpoints) == 1 && r.Listen.HoldMax > 0
		})
	})
}

func TestRevokedAdminKeepsNoToken(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		mint := func(by *client.Client, name string, ttl time.Duration) *client.Client {
			return withToken(c, Call(c, by.Console.CreateAPIToken, &pb.CreateAPITokenRequest{Name: name, Role: "admin", Ttl: durationpb.New(ttl)}).GetSecret())
		}
		ann, others := newUser(c, "ann", forestall.RoleBinding{Role: "admin"}), mint(c.API, "others", time.Hour)
		direct, indirect := mint(ann, "direct", time.Hour), mint(mint(ann, "brief", 2*time.Minute), "indirect", time.Hour)
		spare := Call(c, ann.CreateToken, &pb.CreateTokenRequest{Name: "spare", Role: "admin", Ttl: durationpb.New(time.Hour)}).GetSecret()
		time.Sleep(10 * time.Minute)
		Call(c, indirect.ListGroups, &pb.ListGroupsRequest{})
		Call(c, c.API.RevokeToken, &pb.RevokeTokenRequest{Id: "ann"})
		time.Sleep(time.Second)
		wantDenied(c, direct.ListGroups, &pb.ListGroupsRequest{})
		wantDenied(c, indirect.ListGroups, &pb.ListGroupsRequest{})
		Call(c, others.ListGroups, &pb.ListGroupsRequest{})
		_, _, err := client.Login(t.Context(), c.path("spare", "config.yaml"), c.addresses(), spare, c.dialing("user")...)
		if !errors.Is(err, forestall.ErrPermissionDenied) {
			t.Errorf("a login with her unused token: %v", err)
		}
	})
}

func TestClustersOfTheSameNameHaveTheirOwnIncidents(t *testing.T) {
	t.Parallel()
	var keys []string
	for range 2 {
		synctest.Test(t, func(t *testing.T) {
			c, h := upWithHook(t)
			Call(c, c.API.Notifications.AddReceiver, &pb.AddReceiverRequest{Url: "https://events.pagerduty.com/v2/enqueue", Secret: strings.Repeat("k", 32)})
			time.Sleep(time.Minute)
			tests := len(h.all(func(m hookMessage) bool { return m.Event != "" }))
			c.must(c.On("west-2").Stop())
			h.awaitAlert(c, "AgentSilent", true)
			c.On("west-2").Start()
			time.Sleep(2 * time.Minute)
			events := h.all(func(m hookMessage) bool { return m.Event != "" })[tests:]
			if !slices.ContainsFunc(events, func(m hookMessage) bool { return m.Event == "resolve" && m.Key == events[0].Key }) {
				t.Fatalf("the incident was not resolved: %+v", events)
			}
			keys = append(keys, events[0].Key)
		})
	}
	if len(keys) == 2 && keys[0] == keys[1] {
		t.Errorf("both clusters use the key %s", keys[0])
	}
}

func TestClustersOfTheSameNameFederate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newNamedSites(t, 1, "east", "east")
		s.federate(true)
		s.west.Apply(crossSite(1, "east.main"))
		s.untilProtected(1)
		if g, _ := s.state().Group("db"); g.Spec.Home != "west.main" || s.writer() != "west-1" {
			t.Fatalf("the home is %s, and the primary on %s", g.Spec.Home, s.writer())
		}
		s.powerOff(s.west)
		s.until(2*time.Minute, "the failover", func() bool { return s.writer() == "east-1" })
	})
}

func TestNewProbeMustNotSendItsSecretInClearText(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		for i, v := range []struct {
			vantage, option, value string
			accepted               bool
		}{{"", "port", "80", false}, {"own", "port", "80", true}, {"", "tls", "verify", true}, {"", "allow_plaintext", "true", true}} {
			s := manualSpec(forestall.GroupID(fmt.Sprint("shop", i)))
			s.Listen, s.Probes = nil, []forestall.ProbeSpec{{
				Name: "page", Type: "http", HTTP: &forestall.HTTPCheck{Path: "/"}, Vantage: v.vantage,
				Options: map[string]string{"token_file": "/token", v.option: v.value},
			}}
			if _, err := Try(c, c.API.ApplyGroup, &pb.ApplyGroupRequest{Spec: specMessage(c, s), ValidateOnly: true}); (err == nil) != v.accepted {
				t.Errorf("%+v: %v", v, err)
			}
		}
	})
}
