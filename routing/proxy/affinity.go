package proxy

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// affinity selects the endpoint of one connection or request. Routers of all releases must agree
// on the hash functions and the cookie format (docs/adr/0323). route.mu guards the fields.
type affinity struct {
	key      uint64 // identifies the client; 0 if it has no cookie yet
	inCookie bool
	// pinned is the tag of the endpoint in the cookie, and weight is the weight that it had then.
	pinned uint64
	weight int
	chosen *endpoint   // by the latest attempt
	failed []*endpoint // those that have failed this request
}

const cookieFormat = "%x-%x-%d"

func hash64(b []byte) uint64 {
	sum := sha256.Sum256(b)
	return binary.BigEndian.Uint64(sum[:])
}

func sourceAffinity(client netip.Addr) *affinity { return &affinity{key: hash64(client.AsSlice())} }

// cookieAffinity treats a client with a missing or malformed cookie as new.
func cookieAffinity(r *http.Request, name string) *affinity {
	if c, err := r.Cookie(name); err == nil {
		a := &affinity{inCookie: true}
		if _, err := fmt.Sscanf(c.Value, cookieFormat, &a.key, &a.pinned, &a.weight); err == nil {
			return a
		}
	}
	return &affinity{inCookie: true}
}

// isCrossSiteForm reports whether r is a form from another site, as in a SAML sign-in.
func isCrossSiteForm(r *http.Request) bool {
	from, err := url.Parse(r.Header.Get("Origin"))
	foreign := err == nil && from.String() != "" && !strings.EqualFold(from.Hostname(), (&url.URL{Host: r.Host}).Hostname())
	return foreign && r.Method == http.MethodPost && strings.HasPrefix(r.Header.Get("Accept"), "text/html")
}

// cookieName includes the group, because browsers share cookies between the ports of a host.
func (rt *route) cookieName() string { return "forestall_" + string(rt.group) }

// forwardedClient follows X-Forwarded-For from peer to the first address that is not a trusted proxy.
func forwardedClient(h http.Header, peer netip.Addr, l *forestall.ListenSpec) netip.Addr {
	for _, hop := range slices.Backward(strings.Split(strings.Join(h["X-Forwarded-For"], ","), ",")) {
		hop = strings.TrimSpace(hop)
		address, _ := netip.ParseAddr(hop)
		if withPort, err := netip.ParseAddrPort(hop); err == nil {
			address = withPort.Addr()
		}
		if !address.IsValid() || !l.Trusts(peer) {
			break
		}
		peer = address.Unmap()
	}
	return peer
}

// preferred returns the index of the client's endpoint among those not tried, or -1. Endpoints
// that have failed come last. The caller holds rt.mu.
func (rt *route) preferred(a *affinity, tried func(int) bool, now time.Time) int {
	healthy := func(i int) bool {
		return !tried(i) && !now.Before(rt.balance.Ends[i].Suspect) && !slices.Contains(a.failed, rt.endpoints[i])
	}
	for i, e := range rt.balance.Ends {
		if rt.endpoints[i].tag == a.pinned && e.Weight >= max(a.weight, 1) && healthy(i) {
			return i
		}
	}
	if i := rt.afterHandOver(a, healthy); i >= 0 {
		return i
	}
	if i := rt.rendezvous(a.key, healthy); i >= 0 {
		return i
	}
	return rt.rendezvous(a.key, func(i int) bool { return !tried(i) })
}

// rendezvous maps a key to an eligible endpoint by weighted rendezvous hashing, or returns -1.
// It uses the route's weights, which unlike the adaptive ones are the same on every router.
func (rt *route) rendezvous(key uint64, eligible func(int) bool) int {
	best, lowest := -1, math.Inf(1)
	for i, e := range rt.balance.Ends {
		if e.Weight == 0 || !eligible(i) {
			continue
		}
		if cost := -math.Log(uniform(key^rt.endpoints[i].tag)) / float64(e.Weight); cost < lowest {
			best, lowest = i, cost
		}
	}
	return best
}

// uniform maps x to (0, 1] with the SplitMix64 finalizer.
func uniform(x uint64) float64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return float64((x^x>>31)>>11+1) / (1 << 53)
}

// keyFor returns a random key that hashes to e, so that a small reduction of its weight moves
// only a small share of its clients. The caller holds rt.mu.
func (rt *route) keyFor(e *endpoint) (key uint64) {
	for range 1000 { // the smallest weight needs 100 draws on average
		key = rand.Uint64() | 1
		if !e.active.Load() || rt.endpoints[rt.rendezvous(key, func(int) bool { return true })] == e {
			break
		}
	}
	return key
}

// avoidChosen makes the retry of a request prefer another endpoint. a may be nil.
func (rt *route) avoidChosen(a *affinity) {
	if a != nil {
		rt.mu.Lock()
		defer rt.mu.Unlock()
		a.failed = append(a.failed, a.chosen)
	}
}

// nextCookie returns the new value of the client's cookie, or "" to leave it unchanged. A
// retried request does not move the client.
func (rt *route) nextCookie(a *affinity) string {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	e := a.chosen
	switch {
	case a.key == 0:
		a.key = rt.keyFor(e)
	case len(a.failed) > 0, e.tag == a.pinned && e.Weight == a.weight:
		return ""
	}
	return fmt.Sprintf(cookieFormat, a.key, e.tag, e.Weight)
}

// setCookie adds the affinity cookie to a backend's response if the client needs a new one.
func (r *request) setCookie(res *http.Response) {
	rt, a := r.rt, r.from.affinity
	if a == nil || !a.inCookie {
		return
	}
	secure := r.Header.Get("X-Forwarded-Proto") == "https"
	if !secure && a.key == 0 && isCrossSiteForm(r.Request) {
		return // the browser may have withheld a SameSite=Lax cookie, which must not be replaced
	}
	if value := rt.nextCookie(a); value != "" {
		c := http.Cookie{Name: rt.cookieName(), Value: value, Path: "/", HttpOnly: true, Secure: secure, SameSite: http.SameSiteLaxMode}
		if secure { // browsers accept this only over HTTPS
			c.SameSite = http.SameSiteNoneMode
		}
		res.Header.Add("Set-Cookie", c.String())
		res.Header.Add("Cache-Control", "private") // a shared cache would give all clients this cookie
	}
}
