// Package session helps the probes of databases to do what a client does.
package session

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/probes"
)

// Padding is sent to the server and back. It exceeds the usual MTU, so that a probe notices a path that drops
// full-sized packets.
var Padding = strings.Repeat("x", 2000)

// patience is how long a server may take to send its first byte. That needs little work. A server that has done so
// since its probes began to time out is overloaded, and has slowPatience for its growing queue of connections.
const patience, slowPatience = 8 * time.Second, time.Minute

// Watch tells a server that ignores new sessions from one that is too slow for a probe's timeout. The zero value is
// ready to use, and safe for concurrent use.
type Watch struct {
	Hello   []byte // makes the server send something
	Refusal string // the first byte of a server that cannot start a session; may be empty

	mu      sync.Mutex
	servers map[string]*server // by address; only those whose latest probe timed out
}

type server struct {
	checking, ignores bool
	patience          time.Duration
	greetedAt         time.Time
}

// Refine returns the result r of a probe, with forestall.ProbeNoSession instead of a timeout once a connection in
// the background has received nothing in time.
func (w *Watch) Refine(ctx context.Context, address string, r probes.Result) probes.Result {
	w.mu.Lock()
	defer w.mu.Unlock()
	if r.Failure != forestall.ProbeNoResponse && r.Failure != forestall.ProbeNoConnection { // a full listen queue drops connections
		delete(w.servers, address)
		return r
	}
	s := w.servers[address]
	if s == nil {
		if s = (&server{patience: patience}); w.servers == nil {
			w.servers = map[string]*server{}
		}
		w.servers[address] = s
	}
	if !s.checking && r.Failure == forestall.ProbeNoResponse && time.Since(s.greetedAt) > patience { // each check adds to an overload
		s.checking = true
		go w.check(context.WithoutCancel(ctx), address, s)
	}
	if s.ignores {
		r.Failure, r.Reason = forestall.ProbeNoSession, fmt.Sprintf("the server has not begun a session on a new connection within %v", s.patience)
	}
	return r
}

func (w *Watch) check(ctx context.Context, address string, s *server) {
	ctx, cancel := context.WithTimeout(ctx, s.patience)
	defer cancel()
	c, err := probes.Dial(ctx, "tcp", address)
	first := make([]byte, 1)
	if err == nil {
		_, _ = c.Write(w.Hello) // after an error, the read ends at once
		_, _ = c.Read(first)
		_ = c.Close()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if s.checking = false; err == nil {
		s.ignores = ctx.Err() != nil || string(first) == w.Refusal
	}
	if err == nil && !s.ignores {
		s.patience, s.greetedAt = slowPatience, time.Now()
	}
}
