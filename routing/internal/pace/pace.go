// Package pace learns how long each kind of request usually waits for its data. That tells a request that
// hangs from a long poll or a slow report, which look the same on the wire.
package pace

import (
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const (
	// MinWait is the shortest wait that can be overdue. It includes clients with a timeout of one second.
	MinWait = 900 * time.Millisecond
	// A wait is overdue if it is overdueFactor times as long as the share usualShare of the earlier ones.
	overdueFactor, usualShare = 2, 0.95
	// minSamples makes a kind known. After firstSamples, it gets one a second, and keeps up to maxSamples.
	// An overload therefore needs minutes to become usual, however many requests it affects.
	minSamples, firstSamples, maxSamples = 5, 32, 3600
	maxKinds                             = 256
)

// Kind identifies similar requests.
type Kind uint64

// Session is the kind of the first response on a connection whose protocol is unknown.
const Session Kind = 0

// KindOf returns the kind of a request. It ignores the values in the query, and path segments that look like IDs.
func KindOf(method, target string) Kind {
	path, query, _ := strings.Cut(target, "?")
	k := Kind(14695981039346656037).with(method)
	for segment := range strings.SplitSeq(path, "/") {
		k = k.with(segment)
	}
	for parameter := range strings.SplitSeq(query, "&") {
		name, _, _ := strings.Cut(parameter, "=")
		k = k.with(name)
	}
	return k
}

// with adds a word to an FNV-1a hash. Numbers, and words with more digits than a version has, are all alike.
func (k Kind) with(word string) Kind {
	const prime = 1099511628211
	sum, digits := k, 0
	for _, c := range []byte(word) {
		if sum = (sum ^ Kind(c)) * prime; '0' <= c && c <= '9' {
			digits++
		}
	}
	if digits > 2 || digits == len(word) {
		return k * prime
	}
	return (sum ^ '/') * prime
}

// Waits reports whether the target of a request asks for a long poll in one of the customary ways. History
// cannot show that for a poll that has always had data waiting.
func Waits(target string) bool {
	path, query, _ := strings.Cut(target, "?")
	path = strings.TrimSuffix(path, "/")
	switch path[strings.LastIndexByte(path, '/')+1:] {
	case "poll", "longpoll", "long-poll", "wait":
		return true
	}
	for parameter := range strings.SplitSeq(query, "&") {
		name, value, _ := strings.Cut(parameter, "=")
		if name == "wait" || name == "watch" || name == "timeout" || value == "polling" || value == "longpoll" {
			return true
		}
	}
	return false
}

// Table holds the usual waits of one group's requests. It is safe for concurrent use, and its zero value is empty.
type Table struct {
	mu    sync.Mutex
	kinds map[Kind]*history
}

type history struct {
	waits   forestall.LatencyCounts
	samples uint64
	at      time.Time // of the last sample
	held    bool      // see Table.Held
}

func (t *Table) of(k Kind) *history {
	if h := t.kinds[k]; h != nil {
		return h
	}
	if t.kinds == nil {
		t.kinds = map[Kind]*history{}
	}
	if len(t.kinds) >= maxKinds {
		t.evict()
	}
	t.kinds[k] = &history{}
	return t.kinds[k]
}

// evict removes the rarest of a few random kinds.
func (t *Table) evict() {
	rarest, fewest, left := Session, uint64(maxSamples+1), 8
	for k, h := range t.kinds {
		if h.samples < fewest {
			rarest, fewest = k, h.samples
		}
		if left--; left == 0 {
			break
		}
	}
	delete(t.kinds, rarest)
}

// Served records the longest wait of a request that was served.
func (t *Table) Served(k Kind, wait time.Duration, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.of(k)
	if h.samples >= firstSamples && now.Sub(h.at) < time.Second {
		return
	}
	h.waits.Add(wait)
	if h.samples, h.at = h.samples+1, now; h.samples >= maxSamples {
		h.samples /= 2
		for i := range h.waits {
			h.waits[i] /= 2
		}
	}
}

// Held records that a working endpoint kept a request waiting until its client left, as with a long poll.
func (t *Table) Held(k Kind) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.of(k).held = true
}

// Overdue reports whether a request has waited far longer than is usual. suspect decides for a kind about
// which too little is known.
func (t *Table) Overdue(k Kind, wait time.Duration, suspect bool) bool {
	if wait < MinWait {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.kinds[k]
	if h == nil {
		return suspect
	}
	usual := h.waits.Quantile(usualShare)
	unbounded := usual >= forestall.LatencyBound(len(h.waits)-2)
	return !unbounded && wait > overdueFactor*usual && (h.samples >= minSamples || suspect && !h.held)
}
