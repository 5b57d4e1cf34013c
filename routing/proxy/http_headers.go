package proxy

import (
	"hash/maphash"
	"maps"
	"net/http"
	"net/textproto"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing/internal/pace"
)

// This file has all changes that the router makes to a message. TestHTTPRouterIsTransparent checks that
// there are no others.

const eventStream = "text/event-stream"

// forwardingHeaders are accepted only from listen.trusted_proxies.
var forwardingHeaders = []string{"X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Real-Ip", "Forwarded"}

// header is like Header.Get for a canonical name.
func header(h http.Header, name string) string {
	if values := h[name]; len(values) > 0 {
		return values[0]
	}
	return ""
}

// removeHopByHop removes the headers that apply to one connection (RFC 9110, 7.6.1). It returns the protocol
// of an upgrade.
func removeHopByHop(h http.Header) (upgrade string) {
	for _, list := range h["Connection"] {
		for name := range strings.SplitSeq(list, ",") {
			if name = textproto.CanonicalMIMEHeaderKey(textproto.TrimString(name)); name == "Upgrade" {
				upgrade = header(h, name)
			} else if !slices.Contains(forwardingHeaders, name) {
				delete(h, name)
			}
		}
	}
	for name := range h {
		switch name {
		case "Connection", "Proxy-Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization", "Te", "Trailer", "Transfer-Encoding", "Upgrade":
			delete(h, name)
		}
	}
	return upgrade
}

// targetOf returns the path and query as the client has spelled them.
func targetOf(r *http.Request) string {
	if r.URL.Scheme != "" && !strings.HasPrefix(r.RequestURI, "/") {
		return r.URL.RequestURI()
	}
	return r.RequestURI
}

// prepare turns the client's request into that for the endpoint.
func (r *request) prepare() {
	h := r.Header
	r.from.proxied = r.from.Header != r.conn.start.peer
	switch r.listen.Affinity {
	case forestall.AffinitySource:
		r.from.affinity = sourceAffinity(forwardedClient(h, r.from.Source.Addr(), r.listen))
	case forestall.AffinityCookie:
		r.from.affinity = cookieAffinity(r.Request, r.rt.cookieName())
	}
	acceptsTrailers := httpguts.HeaderValuesContainsToken(h["Te"], "trailers")
	// Requests inside an HTTP/2 tunnel would bypass balancing and the header checks.
	if to := removeHopByHop(h); to != "" && r.ProtoMajor == 1 && !httpguts.HeaderValuesContainsToken([]string{to}, "h2c") {
		r.upgrade, h["Connection"], h["Upgrade"] = to, []string{"Upgrade"}, []string{to}
	}
	if delete(h, "Host"); acceptsTrailers {
		h["Te"] = []string{"trailers"}
	}
	if r.listen.Protocol != forestall.ProtocolDetect { // otherwise the spec has not asked for an HTTP router
		r.setForwardingHeaders()
	}
	if len(r.Trailer) > 0 {
		r.trailers = slices.Sorted(maps.Keys(r.Trailer))
	}
	if r.grpc {
		r.deadline = deadlineOf(h)
	}
	r.target, r.http2 = targetOf(r.Request), r.upgrade == "" && (r.grpc || r.rt.speaksHTTP2.Load())
	if r.http2 && h["User-Agent"] == nil {
		h["User-Agent"] = nil // stops net/http from adding its own
	}
	r.kind, r.targetHash, r.due = pace.KindOf(r.Method+r.upgrade, r.target), maphash.String(targetSeed, r.target), !r.grpc
	r.atWill = header(h, "Accept") == eventStream || strings.Contains(header(h, "Prefer"), "wait=") || pace.Waits(r.target)
	if r.upload = r.client.upload(); r.upload != nil && r.ProtoMajor == 2 && r.ContentLength < 0 {
		r.upload.gather()
	}
}

func (r *request) setForwardingHeaders() {
	h, client := r.Header, r.from.Source.Addr()
	address := r.conn.addressText(client)
	values := []string{address, r.Host, "http", address}
	// A proxy that sends a PROXY header may not read HTTP, so the other headers could be the client's own.
	if r.conn.start.encrypted || r.from.proxied && strings.EqualFold(header(h, "X-Forwarded-Proto"), "https") {
		values[2] = "https"
	}
	trusted := r.listen.Trusts(client)
	if !trusted {
		delete(h, "Forwarded")
	} else if earlier := h["X-Forwarded-For"]; len(earlier) > 0 {
		values[0], values[3] = strings.Join(earlier, ", ")+", "+address, forwardedClient(h, client, r.listen).String()
	}
	for i, name := range forwardingHeaders[:len(values)] {
		if i == 0 || !trusted || h[name] == nil {
			h[name] = values[i : i+1 : i+1]
		}
	}
	if !client.IsValid() {
		delete(h, "X-Forwarded-For")
		delete(h, "X-Real-Ip")
	}
}

// trailer returns the trailer for the endpoint, once the body has ended.
func (r *request) trailer() http.Header {
	t := maps.Clone(r.Trailer)
	maps.DeleteFunc(t, func(name string, _ []string) bool { return name == "Host" || slices.Contains(forwardingHeaders, name) })
	return t
}

// prepareResponse turns the endpoint's response into that for the client.
func (r *request) prepareResponse(res *http.Response) {
	if res.StatusCode != http.StatusSwitchingProtocols {
		removeHopByHop(res.Header)
	}
	if len(res.Trailer) > 0 {
		res.Header["Trailer"] = []string{strings.Join(slices.Sorted(maps.Keys(res.Trailer)), ", ")}
	}
	r.setCookie(res)
}

// hasBody reports whether a response can have a body.
func hasBody(method string, status int) bool {
	return method != http.MethodHead && status >= http.StatusOK && status != http.StatusNoContent && status != http.StatusNotModified
}
