package xds

import (
	"maps"
	"slices"
	"strconv"
)

// stream holds one client's subscriptions by resource type. Its methods are called by one
// goroutine.
type stream struct {
	delta bool // the incremental variant of the protocol
	types map[string]*subscription
	nonce int
}

// subscription is a client's subscription to one resource type.
type subscription struct {
	all   bool            // wildcard subscription
	names map[string]bool // the subscribed names
	has   map[string]string
	asked map[string]bool // names requested since the last response, which may need a response even without a change
	nonce string          // nonce of the last response
}

// wildcard subscribes to all resources of a type.
const wildcard = "*"

// handleRequest applies a request to the subscriptions. It returns false if it ignored the
// request, because the nonce is stale or the type is unsupported. Unsupported types never get
// a response.
func (s *stream) handleRequest(r request) bool {
	if kinds[r.url] == "" {
		return false
	}
	in, known := s.types[r.url]
	if !known {
		in = &subscription{names: map[string]bool{}, has: map[string]string{}, asked: map[string]bool{}}
		s.types[r.url] = in
		maps.Copy(in.has, r.versions)
		if len(r.names) == 0 {
			r.names = []string{wildcard}
		}
	} else if !s.delta && r.nonce != in.nonce {
		return false
	}
	if !s.delta && (len(r.names) > 0 || !in.all) { // the request lists all wanted names; an empty list keeps a wildcard
		for name := range in.names {
			if !slices.Contains(r.names, name) {
				r.unsubscribe = append(r.unsubscribe, name)
			}
		}
		r.names = slices.DeleteFunc(r.names, func(name string) bool { return in.names[name] })
	}
	for _, name := range r.unsubscribe {
		delete(in.names, name)
	}
	for _, name := range r.names {
		in.names[name], in.asked[name] = true, true
		if known {
			delete(in.has, name) // resend it, because the client may have dropped it
		}
	}
	in.all = in.names[wildcard]
	maps.DeleteFunc(in.has, func(name, _ string) bool { return !in.all && !in.names[name] })
	return true
}

// nextResponse returns the response that is due for a resource type, or nil. A rejected
// resource is not resent until it changes.
func (s *stream) nextResponse(url string, now *snapshot) []byte {
	in := s.types[url]
	if in == nil {
		return nil
	}
	there := now.resources[url]
	var changed, gone []string
	for name, r := range there {
		if (in.all || in.names[name]) && in.has[name] != r.version {
			changed = append(changed, name)
		}
	}
	for name := range in.has {
		if _, ok := there[name]; !ok {
			gone = append(gone, name)
		}
	}
	for _, name := range gone {
		delete(in.has, name)
	}
	for name := range in.asked {
		if _, ok := there[name]; !ok && name != wildcard && !slices.Contains(gone, name) {
			gone = append(gone, name)
		}
	}
	for _, name := range changed {
		in.has[name] = there[name].version
	}
	whole := !s.delta && (url == listeners || url == clusters) // the client deletes resources that such a response omits
	due := len(changed) > 0 || len(gone) > 0 && (s.delta || whole) || in.asked[wildcard]
	clear(in.asked)
	if !due {
		return nil
	}
	if whole {
		changed = slices.Collect(maps.Keys(in.has))
	}
	slices.Sort(changed)
	slices.Sort(gone)
	s.nonce++
	in.nonce = strconv.Itoa(s.nonce)
	return s.response(url, in.nonce, now, changed, gone)
}

// response encodes a DiscoveryResponse or a DeltaDiscoveryResponse.
func (s *stream) response(url, nonce string, now *snapshot, changed, gone []string) []byte {
	out := slices.Concat(text(1, now.versions[url]), text(4, url), text(5, nonce))
	for _, name := range changed {
		r := now.resources[url][name]
		if s.delta {
			out = append(out, message(2, text(1, r.version), packed(2, url, r.data), text(3, name))...)
		} else {
			out = append(out, packed(2, url, r.data)...)
		}
	}
	for _, name := range gone {
		if s.delta {
			out = append(out, text(6, name)...)
		}
	}
	return out
}
