package proxy

import (
	"bytes"
	"maps"
	"slices"
	"strings"
)

// maxStatements limits the total bytes of prepared statements that are kept for the migration
// of one session.
const maxStatements = 1 << 20

// protocolTracker derives a session's state from the messages in both directions. It is
// conservative: it may treat an idle session as busy, or a migratable one as not, but never
// the reverse. It does no I/O.
type protocolTracker struct {
	inside bool // the client is in the middle of a message
	// awaitingReady lists the client messages that will each get a ReadyForQuery. An entry can
	// remain forever, because a server ignores Syncs within COPY data and messages after an
	// error. Such a session is never again considered to be between transactions.
	awaitingReady []byte
	// copying is true while the server expects COPY data. Any other message aborts the COPY and
	// is itself lost.
	copying  bool
	unsynced bool // extended-protocol messages were sent, and no Sync since
	status   byte // from the last ReadyForQuery: I idle, T in a transaction, E in a failed one; 0 before the first

	ready      int               // number of ReadyForQuery messages seen
	sent       []sent            // not yet confirmed by the server
	statements map[string][]byte // the Parse message of each prepared statement, by name
	size       int               // bytes of statements
	blocker    string            // why the session cannot be migrated, regardless of the server's state; empty if it can
}

// sent is a Parse or Close message that the server has not confirmed yet. due is the number of
// the ReadyForQuery by which it has been either confirmed or skipped.
type sent struct {
	kind  byte
	name  string
	parse []byte
	due   int
}

// newProtocolTracker returns the tracker for a session whose startup message was sent.
func newProtocolTracker() protocolTracker {
	return protocolTracker{awaitingReady: []byte{0}, statements: map[string][]byte{}}
}

// boundary reports whether the session is between two transactions with no message in flight
// in either direction.
func (t *protocolTracker) boundary() bool {
	return !t.inside && !t.unsynced && len(t.awaitingReady) == 0 && t.status == 'I'
}

// block records the first reason why the session cannot be migrated.
func (t *protocolTracker) block(why string) {
	if t.blocker == "" {
		t.blocker = why
	}
}

// The PostgreSQL message types whose bodies clientMessage and serverMessage need.
const (
	clientKeep = "QPC"
	serverKeep = "Z"
)

// clientMessage processes a complete message from the client.
func (t *protocolTracker) clientMessage(m message) {
	t.inside = false
	switch m.kind {
	case 'Q', 'F', 'S': // Query, FunctionCall, Sync
		t.awaitingReady, t.unsynced = append(t.awaitingReady, m.kind), false
	case 'P', 'B', 'E', 'D', 'C', 'H': // Parse, Bind, Execute, Describe, Close, Flush
		t.unsynced = true
	case 'p', 'd', 'c', 'f', 'X': // password, CopyData, CopyDone, CopyFail, Terminate
	default:
		t.block("protocol")
	}
	due := t.ready + len(t.awaitingReady) + 1
	switch {
	case m.cut, t.copying && strings.IndexByte("dcfSHX", m.kind) < 0:
		t.block("protocol")
	case m.kind == 'Q':
		if query, _, ok := cutText(m.body); !ok || usesHiddenState(query) {
			t.block("setting")
		}
	case m.kind == 'P':
		name, rest, named := cutText(m.body)
		query, _, ok := cutText(rest)
		if !named || !ok || usesHiddenState(query) {
			t.block("setting")
		}
		if t.blocker == "" {
			t.sent = append(t.sent, sent{kind: 'P', name: string(name), parse: encode('P', m.body), due: due})
		}
	case m.kind == 'C' && len(m.body) > 1 && t.blocker == "":
		c := sent{kind: 'C', due: due}
		if m.body[0] == 'S' {
			c.name = string(bytes.TrimRight(m.body[1:], "\x00"))
		} else {
			c.kind = 'c' // a portal, which is not tracked
		}
		t.sent = append(t.sent, c)
	}
}

// serverMessage processes a complete message from the server.
func (t *protocolTracker) serverMessage(m message) {
	switch m.kind {
	case 'Z': // ReadyForQuery
		if len(m.body) != 1 || len(t.awaitingReady) == 0 {
			t.block("protocol")
			t.status = 0
			return
		}
		if t.awaitingReady[0] == 'Q' { // a simple query drops the unnamed statement
			t.keep("", nil)
		}
		t.status, t.awaitingReady = m.body[0], t.awaitingReady[1:]
		t.ready++
		for len(t.sent) > 0 && t.sent[0].due <= t.ready {
			t.sent = t.sent[1:] // the server skipped it after an earlier error
		}
		t.copying = false
	case '1', '3': // ParseComplete, CloseComplete
		if len(t.sent) == 0 {
			t.block("protocol")
			return
		}
		s := t.sent[0]
		t.sent = t.sent[1:]
		switch {
		case (m.kind == '1') != (s.kind == 'P'):
			t.block("protocol")
		case s.kind != 'c':
			t.keep(s.name, s.parse)
		}
	case 'G', 'W': // COPY from the client, or both ways
		t.copying = true
		if len(t.sent) > 0 {
			t.block("protocol")
		}
	}
}

// keep stores the named statement, or deletes it if parse is nil.
func (t *protocolTracker) keep(name string, parse []byte) {
	t.size += len(parse) - len(t.statements[name])
	if parse == nil {
		delete(t.statements, name)
	} else {
		t.statements[name] = parse
	}
	if t.size > maxStatements {
		t.block("prepared")
	}
	if t.blocker != "" {
		clear(t.statements)
		t.size, t.sent = 0, nil
	}
}

// named returns the number of named statements.
func (t *protocolTracker) named() int {
	n := len(t.statements)
	if _, ok := t.statements[""]; ok {
		n--
	}
	return n
}

// prepare returns the Parse messages that recreate the statements, and their number.
func (t *protocolTracker) prepare() (out []byte, n int) {
	for _, name := range slices.Sorted(maps.Keys(t.statements)) {
		out = append(out, t.statements[name]...)
	}
	return out, len(t.statements)
}
