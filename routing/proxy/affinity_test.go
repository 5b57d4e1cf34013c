package proxy

import (
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// stickyFixture has two routers, the endpoints a, b and c, and clients behind a trusted proxy.
type stickyFixture struct {
	t        *testing.T
	route    forestall.Route
	routers  []*Proxy
	backends []*httptest.Server
	clients  []*http.Client
}

func newStickyFixture(t *testing.T, affinity string) *stickyFixture {
	cfg := Config{DialTimeout: time.Minute}
	f := &stickyFixture{t: t, route: routeOf(0, time.Minute), routers: []*Proxy{run(t, cfg), run(t, cfg)}}
	f.route.Listen.Protocol, f.route.Listen.Affinity, f.route.Listen.TrustedProxies = forestall.ProtocolHTTP, affinity, []string{"127.0.0.1"}
	for _, name := range []string{"a", "b", "c"} {
		s := namedServer(t, name, httptest.NewServer)
		f.backends, f.route.Endpoints = append(f.backends, s), append(f.route.Endpoints, end(name, s.Listener.Addr().String(), 0))
	}
	for range 120 {
		jar, err := cookiejar.New(nil)
		noError(t, err)
		f.clients = append(f.clients, &http.Client{Jar: jar})
	}
	return f
}

func (f *stickyFixture) get(router, client int, path string) string {
	req, err := http.NewRequest(http.MethodGet, "http://"+f.routers[router].Addresses()["shop"]+path, nil)
	noError(f.t, err)
	req.Header.Set("X-Forwarded-For", fmt.Sprintf("198.51.100.%d, 192.0.2.%d", router, client))
	res, err := f.clients[client].Do(req)
	noError(f.t, err)
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	noError(f.t, err)
	return string(body)
}

// visit sets the weights and returns each client's endpoint, on which the routers must agree.
func (f *stickyFixture) visit(weights ...int) (reached []string) {
	f.route.Version, f.route.Endpoints = f.route.Version+1, slices.Clone(f.route.Endpoints)
	for i, w := range weights {
		f.route.Endpoints[i].Weight, f.route.Endpoints[i].Draining = w, w == 0
	}
	for _, p := range f.routers {
		apply(f.t, p, f.route)
	}
	for i := range f.clients {
		reached = append(reached, f.get(0, i, "/"))
		if other := f.get(1, i, "/"); other != reached[i] {
			f.t.Fatalf("weights %v: client %d reached %s and then %s", weights, i, reached[i], other)
		}
	}
	return reached
}

// transitions counts clients by their endpoints before and after a change, such as "ab".
func transitions(before, after []string) map[string]int {
	n := map[string]int{}
	for i := range before {
		n[before[i]+after[i]]++
	}
	return n
}

func TestAffinityFollowsRampAndFallsBack(t *testing.T) {
	for _, affinity := range []string{forestall.AffinityCookie, forestall.AffinitySource} {
		f := newStickyFixture(t, affinity)
		start, quarter, half := f.visit(100, 0, 0), f.visit(75, 25, 0), f.visit(50, 50, 0)
		if n := transitions(start, quarter); n["ab"] < 8 || n["ab"] > 55 {
			t.Errorf("%s at 25 %%: %v", affinity, n)
		}
		if n := transitions(quarter, half); n["ba"] > 0 || n["ab"] == 0 {
			t.Errorf("%s at 50 %%: %v", affinity, n)
		}
		client := slices.Index(half, "a")
		if got := f.get(0, client, "/a") + f.get(0, client, "/"); got != "ba" {
			t.Errorf("%s: a retried request and the next one reached %s", affinity, got)
		}
		replaced := f.visit(0, 50, 50)
		if n := transitions(half, replaced); n["aa"] > 0 || affinity == forestall.AffinityCookie && n["bc"] > 0 {
			t.Errorf("%s after c replaced a: %v", affinity, n)
		}
		f.backends[1].Close()
		if n := transitions(replaced, f.visit(0, 50, 50)); n["bc"]+n["cc"] != len(f.clients) {
			t.Errorf("%s after b failed: %v", affinity, n)
		}
	}
}

func TestSourceAffinityAppliesToTCP(t *testing.T) {
	r := routeOf(1, 0, end("a", serve(t, "a", nil).address(), 50), end("b", serve(t, "b", nil).address(), 50))
	r.Listen.Affinity = forestall.AffinitySource
	address, reached := apply(t, run(t, Config{}), r), map[string]bool{}
	for range 6 {
		got, err := visit(address, "")
		noError(t, err)
		reached[got] = true
	}
	if len(reached) != 1 {
		t.Errorf("one client reached %v", reached)
	}
}

// The exact counts pin the hash, which must not change between releases.
func TestAffinityHashIsStableAndProportional(t *testing.T) {
	rt := newRoute(nil, routeOf(1, 0, end("a", "a:1", 70), end("b", "b:1", 25), end("c", "c:1", 5)))
	var got [3]int
	client := netip.MustParseAddr("10.0.0.0")
	for range 10000 {
		client = client.Next()
		got[rt.rendezvous(sourceAffinity(client).key, func(int) bool { return true })]++
	}
	if want := [3]int{6980, 2506, 514}; got != want {
		t.Errorf("clients per endpoint: %v, want %v", got, want)
	}
}

func TestRolloutMovesEachClientOnce(t *testing.T) {
	f := newStickyFixture(t, forestall.AffinityCookie)
	start, quarter, all := f.visit(100, 100, 0), f.visit(75, 100, 25), f.visit(0, 100, 100)
	if n := transitions(start, quarter); n["ab"] > 0 || n["bb"] != 60 || n["ac"] < 2 || n["ac"] > 32 {
		t.Errorf("at 25 %%: %v", n)
	}
	if n := transitions(start, all); n["ac"] != 60 || n["bb"] != 60 {
		t.Errorf("at 100 %%: %v", n)
	}
	if n := transitions(start, f.visit(100, 100, 0)); n["aa"] != 60 || n["bb"] != 60 {
		t.Errorf("after a rollback: %v", n)
	}
}
