package traffic

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// node is a router and the leader's view of it.
type node struct {
	Reporter
	routes   []forestall.Route
	status   map[forestall.GroupID]forestall.RouterStatus
	reported map[forestall.GroupID]forestall.RouterStatus
	seq      uint64
	reads    int
}

func newNode(groups int) *node {
	n := &node{status: map[forestall.GroupID]forestall.RouterStatus{}}
	n.Usage = &Usage{RequestReport: func() {}}
	n.Status = func(wanted map[forestall.GroupID]bool) (all []forestall.RouterStatus) {
		for id, st := range n.status {
			if _, ok := wanted[id]; ok || wanted == nil {
				all = append(all, st)
			}
		}
		n.reads += len(all)
		return all
	}
	for i := range groups {
		id := forestall.GroupID(fmt.Sprint("g", i))
		n.routes, n.status[id] = append(n.routes, forestall.Route{Group: id, Version: 1}), forestall.RouterStatus{Group: id, Version: 1}
	}
	n.Applied(1, n.routes)
	return n
}

// report returns the number of listed routes.
func (n *node) report() int {
	if n.seq++; n.seq == 1 {
		n.reported = map[forestall.GroupID]forestall.RouterStatus{}
	}
	r := &forestallpb.Report{Seq: n.seq}
	n.Fill(r)
	for _, id := range r.GetRouteSummary().GetCleared() {
		delete(n.reported, forestall.GroupID(id))
	}
	for _, m := range r.GetRouters() {
		n.reported[forestall.GroupID(m.GetGroup())] = convert.FromRouterStatus(m)
	}
	return len(r.GetRouters())
}

func TestOnlyRoutesInUseAreReadAndReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(2000)
		expect := func(when string, want int) {
			t.Helper()
			listed := n.report()
			if n.reads = 0; listed != want || n.report() != want || n.reads != want {
				t.Errorf("%s: %d routes listed and %d read, want %d", when, listed, n.reads, want)
			}
		}
		expect("without clients", 0)
		n.Usage.Begin("g1")
		time.Sleep(time.Hour)
		expect("with an open connection", 1)
		n.Usage.End("g1")
		time.Sleep(IdleAfter - time.Second)
		expect("soon after it", 1)
		time.Sleep(time.Second)
		expect("long after it", 0)
	})
}

func TestLeaderCanDeriveTheStatusOfEveryRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, random := newNode(12), rand.New(rand.NewPCG(1, 1))
		for step := range 5000 {
			route := &n.routes[random.IntN(len(n.routes))]
			id := route.Group
			st, served := n.status[id]
			switch event := random.IntN(8); {
			case event == 0 && served:
				n.Usage.Begin(id)
				st.Asked++
				n.Usage.End(id)
			case event == 1:
				st.Error = []string{"", "certificate missing"}[random.IntN(2)]
				time.Sleep(scanEvery)
			case event == 2: // the router may lag behind
				route.Version++
				st.Version = route.Version - random.Uint64N(2)
				n.Applied(uint64(step), n.routes)
			case event == 3 && served:
				st.Version = route.Version
			case event == 4: // another group replaces it, whose route may be rejected
				delete(n.status, id)
				*route = forestall.Route{Group: forestall.GroupID(fmt.Sprint("new", step)), Version: 1}
				st, served = forestall.RouterStatus{Group: route.Group, Version: 1}, random.IntN(5) > 0
				n.Applied(uint64(step), n.routes)
			case event == 5 && random.IntN(10) == 0:
				n.seq = 0
			}
			if served {
				n.status[st.Group] = st
			}
			n.report()
			derived := map[forestall.GroupID]forestall.RouterStatus{}
			for _, r := range n.routes {
				derived[r.Group] = forestall.RouterStatus{Group: r.Group, Version: r.Version}
			}
			maps.Copy(derived, n.reported)
			maps.DeleteFunc(derived, func(_ forestall.GroupID, st forestall.RouterStatus) bool { return st.Version == 0 })
			if !reflect.DeepEqual(derived, n.status) {
				t.Fatalf("step %d: the leader derives\n%v\nbut the router has\n%v", step, derived, n.status)
			}
		}
	})
}

func TestFirstClientWaitsBrieflyForAdvice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, began := newNode(2), time.Now()
		if n.Usage.Begin("g0")(t.Context()); time.Since(began) != adviceTimeout || n.Usage.Begin("g0") != nil {
			t.Errorf("without a leader, clients waited %s, or still wait", time.Since(began))
		}
		n.report()
		wait := n.Usage.Begin("g1")
		n.report()
		n.Usage.Acknowledged(1) // that report did not list the route
		time.AfterFunc(time.Millisecond, func() { n.Usage.Acknowledged(2) })
		began = time.Now()
		if wait(t.Context()); time.Since(began) != time.Millisecond {
			t.Errorf("waited %s for a response that took 1ms", time.Since(began))
		}
	})
}

func TestNewStreamRepeatsTheFailuresThatNoLeaderHasAcknowledged(t *testing.T) {
	n := newNode(1)
	n.Usage.Begin("g0")
	send := func(asked, refused uint64) uint64 {
		st := n.status["g0"]
		st.Asked, st.Refused = st.Asked+asked, st.Refused+refused
		n.status["g0"] = st
		n.report()
		return n.reported["g0"].Unreported
	}
	send(10, 0)
	send(10, 1)
	n.Usage.Acknowledged(n.seq)
	send(1000, 1) // too few for an outage
	if got := send(10, 10); got != 0 {
		t.Errorf("%d in the middle of a stream", got)
	}
	for _, want := range []uint64{15, 20} { // the first server is no leader
		if n.seq = 0; send(5, 5) != want {
			t.Errorf("got %+v, want %d", n.reported["g0"], want)
		}
	}
	n.Usage.Acknowledged(n.seq)
	if n.seq = 0; send(5, 0) != 0 {
		t.Errorf("after an acknowledgement: %+v", n.reported["g0"])
	}
}
