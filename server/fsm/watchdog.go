package fsm

import (
	"iter"

	"github.com/forestall/forestall/api/forestall"
)

// Watchdog is a node's watchdog session. While it is armed, the node's agent may disarm the
// device only after the session has ended, or after enough witnesses have recorded its release.
type Watchdog struct {
	Node      forestall.NodeID   `json:"node"`
	Session   uint64             `json:"session"` // index of the offer, so it is never reused
	Witnesses []WatchdogWitness  `json:"witnesses"`
	Timeout   forestall.Duration `json:"timeout,omitempty"` // of the device; 0 until it is armed
}

// Armed reports whether the agent has accepted the session.
func (w Watchdog) Armed() bool { return w.Timeout > 0 }

// WatchdogWitness is a node that can record the release of a session.
type WatchdogWitness struct {
	Node   forestall.NodeID `json:"node"`
	Ledger string           `json:"ledger"` // changes if the node loses its records
}

// SetWatchdog changes a node's session. If Arm is set, it records that the agent has armed the
// device for that session. Otherwise it ends the current session, and offers a new one if
// Witnesses is not empty.
type SetWatchdog struct {
	Node      forestall.NodeID   `json:"node"`
	Witnesses []WatchdogWitness  `json:"witnesses,omitempty"`
	Arm       uint64             `json:"arm,omitempty"`
	Timeout   forestall.Duration `json:"timeout,omitempty"`
}

func (SetWatchdog) command() {}

// Watchdog returns the session of a node.
func (s State) Watchdog(node forestall.NodeID) (Watchdog, bool) { return s.watchdogs.get(string(node)) }

// Watchdogs yields all sessions.
func (s State) Watchdogs() iter.Seq[Watchdog] { return s.watchdogs.values() }

func (t *tx) setWatchdog(c SetWatchdog) error {
	if _, ok := t.Node(c.Node); !ok {
		return unknown("node", c.Node)
	}
	switch w, _ := t.Watchdog(c.Node); {
	case c.Arm != 0 && c.Arm != w.Session:
		return refusef("watchdog session %d of node %s has ended", c.Arm, c.Node)
	case c.Arm != 0:
		w.Timeout = max(w.Timeout, c.Timeout)
		t.watchdogs.put(string(c.Node), w)
	case len(c.Witnesses) > 0:
		t.watchdogs.put(string(c.Node), Watchdog{Node: c.Node, Session: t.index, Witnesses: c.Witnesses})
	default:
		t.watchdogs.del(string(c.Node))
	}
	return nil
}
