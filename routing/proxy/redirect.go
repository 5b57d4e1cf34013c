package proxy

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// listenForRedirects is like listen, for listen.redirect_from. That address is served by a second route,
// which has no endpoints.
func (rt *route) listenForRedirects(ctx context.Context, now time.Time) time.Time {
	r, second := rt.spec(), rt.redirects.Load()
	if r.Listen.RedirectFrom == "" || r.Listen.Address == "" {
		rt.stopRedirects()
		return time.Time{}
	}
	r = forestall.Route{Group: r.Group, Version: r.Version, Epoch: r.Epoch, Listen: r.Listen.Redirect()}
	if second == nil {
		second = newRoute(rt.p, r)
		second.redirectsTo = rt
		rt.redirects.Store(second)
	}
	_, _ = second.set(r) // it has the versions of rt, which never decrease
	return second.listen(ctx, now)
}

func (rt *route) stopRedirects() {
	if second := rt.redirects.Swap(nil); second != nil {
		second.setPort(nil)
		second.shut()
	}
}

func (rt *route) redirectError() error {
	second := rt.redirects.Load()
	if second == nil {
		return nil
	}
	second.mu.Lock()
	defer second.mu.Unlock()
	if err := second.listenError(); err != nil {
		return fmt.Errorf("listen.redirect_from: %w", err)
	}
	return nil
}

// redirect sends the client to the same host and path at the route's address.
func (rt *route) redirect(r *request) {
	name := (&url.URL{Host: r.Host}).Hostname()
	if name == "" || r.URL.Opaque != "" || r.URL.Path == "*" {
		r.reject(http.StatusBadRequest, "use HTTPS")
		return
	}
	_, number, _ := net.SplitHostPort(rt.spec().Listen.Address)
	to := "https://" + strings.TrimSuffix(net.JoinHostPort(name, number), ":443") + r.URL.RequestURI()
	r.respond(http.StatusPermanentRedirect, http.Header{"Location": {to}}, "")
}
