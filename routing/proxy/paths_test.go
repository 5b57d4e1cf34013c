package proxy

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// sendLines sends the lines of a request on a new connection, and returns the response's status, headers and body.
func sendLines(t *testing.T, address string, lines ...string) (int, http.Header, string) {
	t.Helper()
	c, _ := dialRouter(t, address)
	_, err := io.WriteString(c, strings.Join(lines, "\r\n")+"\r\n\r\n")
	noError(t, err)
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	noError(t, err)
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	noError(t, err)
	return res.StatusCode, res.Header, string(body)
}

func TestLongestPathPrefixSelectsTheGroup(t *testing.T) {
	p, address := run(t, Config{}), closedPort(t)
	for name, rule := range map[string][]string{"web": {"shop.test"}, "old": {"shop.test", "/api/"}, "new": {"shop.test", "/api/v2"}, "acme": {"*.test", "/.well-known"}} {
		r := siteRoute(t, name, address, rule[0])
		r.Listen.Paths = rule[1:]
		apply(t, p, r)
	}
	for url, want := range map[string]string{
		"shop.test/": "web", "shop.test/api": "old", "shop.test/api/v1?x": "old", "shop.test/api/v2/x": "new", "shop.test/apidocs": "web",
		"shop.test/api/../admin": "web", "shop.test//%61pi/": "old", "blog.test/.well-known/x": "acme", "blog.test/": "404", "other/": "421",
	} {
		host, path, _ := strings.Cut(url, "/")
		if code, _, body := sendLines(t, address, "GET /"+path+" HTTP/1.1", "Host: "+host); body != want && fmt.Sprint(code) != want {
			t.Errorf("%s: %d %s, want %s", url, code, body, want)
		}
	}
}

func TestUnencryptedRequestsAreRedirected(t *testing.T) {
	p, secure, plain := run(t, Config{}), closedPort(t), closedPort(t)
	_, number, _ := net.SplitHostPort(secure)
	var r forestall.Route
	for _, name := range []string{"shop", "blog"} {
		r = siteRoute(t, name, secure, name+".test")
		r.Listen.TLS, r.Listen.RedirectFrom = forestall.TLSTerminate, plain
		apply(t, p, r)
	}
	want := func(host, location string) {
		t.Helper()
		code, h, _ := sendLines(t, plain, "POST /a%2Fb?c=d HTTP/1.1", "Host: "+host)
		if got := fmt.Sprint(code, h.Get("Location")); got != cmp.Or(location, "421") {
			t.Errorf("%s: %s", host, got)
		}
	}
	want("shop.test:80", "308https://shop.test:"+number+"/a%2Fb?c=d")
	want("blog.test", "308https://blog.test:"+number+"/a%2Fb?c=d")
	r.Version, r.Listen.RedirectFrom = 2, ""
	apply(t, p, r)
	want("blog.test", "")
	noError(t, p.Remove(t.Context(), "shop"))
	taken, err := net.Listen("tcp", plain)
	noError(t, err)
	defer taken.Close()
	r.Version, r.Listen.RedirectFrom = 3, plain
	if err := p.Apply(t.Context(), r); err == nil || !strings.Contains(p.Status()[0].Error, "listen.redirect_from") {
		t.Errorf("an address in use: %v, %+v", err, p.Status())
	}
}

func TestFailedRetryIsNotRetried(t *testing.T) {
	s := newSite(t, "a")
	s.fails.Store(true)
	_, _, send := httpClient(t, time.Minute, end("a", s.Listener.Addr().String(), 100))
	if send(http.MethodGet, ""); s.asked.Load() != 2 {
		t.Errorf("one request reached the backend %d times", s.asked.Load())
	}
}

func TestAffinityCookieSuitsTheClientsScheme(t *testing.T) {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = fmt.Fprint(w, r.Header["X-Forwarded-Proto"], r.Header["X-Forwarded-For"])
	}))
	defer backend.Close()
	r := routeOf(1, time.Minute, end("a", backend.Listener.Addr().String(), 100))
	r.Listen.Protocol, r.Listen.Affinity, r.Listen.TrustedProxies = forestall.ProtocolHTTP, forestall.AffinityCookie, []string{"127.0.0.1"}
	address := apply(t, run(t, Config{}), r)
	_, h, body := sendLines(t, address, "PROXY TCP4 192.0.2.1 192.0.2.2 1 443", "GET / HTTP/1.1", "Host: shop", "X-Forwarded-Proto: https", "X-Forwarded-For: 192.0.2.9")
	if body != "[https] [192.0.2.1]" || !strings.HasSuffix(h.Get("Set-Cookie"), "Secure; SameSite=None") {
		t.Errorf("with a PROXY header and X-Forwarded-Proto: %s, %v", body, h)
	}
	for origin, set := range map[string]bool{"http://shop": true, "http://shop:3000": true, "https://login": false} {
		if _, h, _ := sendLines(t, address, "POST / HTTP/1.1", "Host: shop", "Accept: text/html", "Origin: "+origin); (h.Get("Set-Cookie") != "") != set {
			t.Errorf("a form from %s: %v", origin, h)
		}
	}
	if _, h, _ := sendLines(t, address, "POST / HTTP/1.1", "Host: shop", "Accept: text/html", "Origin: https://login", "X-Forwarded-Proto: https"); h.Get("Set-Cookie") == "" {
		t.Errorf("a form from another site over HTTPS: %v", h)
	}
}
