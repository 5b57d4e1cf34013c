// Package graceful delivers SIGTERM to a program that was started through wrappers, such as a shell
// script or npm.
//
// Signaling only the main process misses the program if a wrapper does not forward the signal.
// Signaling every process reaches it twice if one does, and many programs then exit at once. It also
// ends the workers, jobs and log pipes that the program needs in order to finish. So a process is
// signaled only if its parent cannot have forwarded the signal.
package graceful

import (
	"context"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

const (
	pollInterval = 5 * time.Millisecond
	// trapDelay is the time for a shell's trap to close the port, in case it is not deferred after all.
	trapDelay = 250 * time.Millisecond
)

// Tree holds an instance's processes as they were before a stop. Later processes belong to the
// shutdown, and are never signaled.
type Tree struct {
	main    *node // nil if it has exited
	pending []*node
	port    procset.Sockets
}

type node struct {
	process
	parent     *node // nil for the main process and for detached ones
	children   []*node
	foreground bool // the parent is a shell that waits for it, and does not know its PID
	signaled   time.Time
}

// Observe inspects an instance before its main process is signaled. That process may already have
// exited. port is 0 if the instance has none.
func Observe(mainPID int, members []procset.Proc, port int) *Tree {
	t, nodes := &Tree{}, map[int]*node{}
	if len(members) > 1 && port != 0 {
		t.port, _ = procset.Listening(netip.Addr{}, uint16(port)) // without it, only signal handlers count
	}
	for _, p := range members {
		nodes[p.PID] = &node{process: inspect(p)}
	}
	for _, n := range nodes {
		if n.parent = nodes[n.Parent]; n.parent != nil {
			n.parent.children = append(n.parent.children, n)
			n.foreground = n.inForegroundOf(n.parent.process)
		}
	}
	t.main = nodes[mainPID]
	// Any handler may know a detached process, as podman knows its container.
	attached := func(n *node) bool { return n == t.main || t.main == nil && n.group == mainPID }
	detachedAreKnown := false
	for _, n := range nodes {
		detachedAreKnown = detachedAreKnown || attached(n) && n.contains(handles)
	}
	for _, n := range nodes {
		switch {
		case n == t.main, n.parent == nil && !attached(n) && detachedAreKnown:
		case n.parent != nil && n.parent.handles && !n.foreground: // the parent is responsible
		case n.contains(handles) && !n.readsFromSibling(), n.contains(t.serves):
			t.pending = append(t.pending, n)
		}
	}
	return t
}

// Relay passes on the SIGTERM that the main process has just received. It returns when ctx ends, or
// when the processes that depend on it for the signal have exited.
func (t *Tree) Relay(ctx context.Context) {
	if t.main != nil {
		t.main.signaled = time.Now()
	}
	for {
		t.pending = slices.DeleteFunc(t.pending, func(n *node) bool { return !n.Alive() })
		for _, n := range t.pending {
			if n.signaled.IsZero() && t.missed(n) {
				n.signaled = time.Now()
				_ = n.Signal(syscall.SIGTERM) // the caller kills, or reports, a process that remains
			}
		}
		if len(t.pending) == 0 || owned.Sleep(ctx, pollInterval) != nil {
			return
		}
	}
}

// missed reports whether the signal has gone as far as n's parent, and no further.
func (t *Tree) missed(n *node) bool {
	switch p := n.parent; {
	case p == nil:
		return true
	case !p.Alive():
		// A supervisor that gives its child a process group signals that whole group.
		return !p.signaled.IsZero() || t.main == nil || n.group == t.main.group
	default:
		// A shell defers its trap until the foreground command ends. A job does end, but a server does not.
		return n.foreground && !p.signaled.IsZero() && time.Since(p.signaled) > trapDelay && n.contains(t.serves)
	}
}

func handles(n *node) bool { return n.handles }

func (t *Tree) serves(n *node) bool { return len(t.port) > 0 && t.port.HeldBy(n.Proc) }

// contains reports whether n or one of its descendants matches.
func (n *node) contains(matches func(*node) bool) bool {
	return matches(n) || slices.ContainsFunc(n.children, func(child *node) bool { return child.contains(matches) })
}

// readsFromSibling reports whether n is a later stage of a pipeline, which ends with its input.
func (n *node) readsFromSibling() bool {
	return n.parent != nil && slices.ContainsFunc(n.parent.children, func(sibling *node) bool { return n.readsFrom(sibling.process) })
}
