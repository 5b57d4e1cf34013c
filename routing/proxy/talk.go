package proxy

import (
	"bytes"
	"maps"
	"slices"
	"strings"
)

// maxStatements bounds, in bytes, the prepared statements that are kept of one
// session so that they can be prepared again elsewhere.
const maxStatements = 1 << 20

// talk is what the two streams of one session say about it. Where it can err,
// it takes a session for busy that is not, or for one that cannot be carried
// over, never the reverse. A pure value: no I/O.
type talk struct {
	inside bool // the client is in the middle of a message
	// owed are the messages that a ReadyForQuery each will answer. It may be too
	// long for good: a server skips the Syncs within COPY data and what follows an
	// error. Such a session is never seen at a boundary again.
	owed []byte
	// copying: the server wants COPY data. Any other message makes it give up, and
	// is itself lost.
	copying bool
	loose   bool // extended-protocol messages were sent, and no Sync since
	status  byte // of the last ReadyForQuery: I idle, T in a transaction, E in a failed one; 0: none yet

	ready      int               // ReadyForQuery seen
	sent       []sent            // what the server has not confirmed
	statements map[string][]byte // by name, the Parse message that made it
	size       int               // bytes of statements
	hides      string            // why this cannot be carried over, whatever the server says; empty: it can
}

// sent is a Parse or Close on its way; the due-th ReadyForQuery settles it.
type sent struct {
	kind  byte
	name  string
	parse []byte
	due   int
}

// newTalk is that of a session whose startup message was sent.
func newTalk() talk { return talk{owed: []byte{0}, statements: map[string][]byte{}} }

// boundary reports whether the session is between two transactions with
// nothing on its way in either direction.
func (t *talk) boundary() bool {
	return !t.inside && !t.loose && len(t.owed) == 0 && t.status == 'I'
}

// hide notes the first reason why the session cannot be carried over.
func (t *talk) hide(why string) {
	if t.hides == "" {
		t.hides = why
	}
}

// Bodies of these types are what asked and answered look at.
const (
	askedKeep    = "QPC"
	answeredKeep = "Z"
)

// asked takes a whole message of the client.
func (t *talk) asked(m message) {
	t.inside = false
	switch m.kind {
	case 'Q', 'F', 'S': // Query, FunctionCall, Sync
		t.owed, t.loose = append(t.owed, m.kind), false
	case 'P', 'B', 'E', 'D', 'C', 'H': // Parse, Bind, Execute, Describe, Close, Flush
		t.loose = true
	case 'p', 'd', 'c', 'f', 'X': // password, the three of COPY, Terminate
	default:
		t.hide("protocol")
	}
	due := t.ready + len(t.owed) + 1
	switch {
	case m.cut, t.copying && strings.IndexByte("dcfSHX", m.kind) < 0:
		t.hide("protocol")
	case m.kind == 'Q':
		if query, _, ok := cutText(m.body); !ok || hidden(query) {
			t.hide("setting")
		}
	case m.kind == 'P':
		name, rest, named := cutText(m.body)
		query, _, ok := cutText(rest)
		if !named || !ok || hidden(query) {
			t.hide("setting")
		}
		if t.hides == "" {
			t.sent = append(t.sent, sent{kind: 'P', name: string(name), parse: encode('P', m.body), due: due})
		}
	case m.kind == 'C' && len(m.body) > 1 && t.hides == "":
		c := sent{kind: 'C', due: due}
		if m.body[0] == 'S' {
			c.name = string(bytes.TrimRight(m.body[1:], "\x00"))
		} else {
			c.kind = 'c' // a portal: nothing of it is kept
		}
		t.sent = append(t.sent, c)
	}
}

// answered takes a whole message of the server.
func (t *talk) answered(m message) {
	switch m.kind {
	case 'Z': // ReadyForQuery
		if len(m.body) != 1 || len(t.owed) == 0 {
			t.hide("protocol")
			t.status = 0
			return
		}
		if t.owed[0] == 'Q' { // a simple query drops the statement without a name
			t.keep("", nil)
		}
		t.status, t.owed = m.body[0], t.owed[1:]
		t.ready++
		for len(t.sent) > 0 && t.sent[0].due <= t.ready {
			t.sent = t.sent[1:] // an error before it made the server skip it
		}
		t.copying = false
	case '1', '3': // ParseComplete, CloseComplete
		if len(t.sent) == 0 {
			t.hide("protocol")
			return
		}
		s := t.sent[0]
		t.sent = t.sent[1:]
		switch {
		case (m.kind == '1') != (s.kind == 'P'):
			t.hide("protocol")
		case s.kind != 'c':
			t.keep(s.name, s.parse)
		}
	case 'G', 'W': // COPY from the client, or both ways
		t.copying = true
		if len(t.sent) > 0 {
			t.hide("protocol")
		}
	}
}

// keep replaces the statement of that name; nil: there is none any more.
func (t *talk) keep(name string, parse []byte) {
	t.size += len(parse) - len(t.statements[name])
	if parse == nil {
		delete(t.statements, name)
	} else {
		t.statements[name] = parse
	}
	if t.size > maxStatements {
		t.hide("prepared")
	}
	if t.hides != "" {
		clear(t.statements)
		t.size, t.sent = 0, nil
	}
}

// named counts the statements that have a name.
func (t *talk) named() int {
	n := len(t.statements)
	if _, ok := t.statements[""]; ok {
		n--
	}
	return n
}

// prepare is the Parse messages that make the statements again.
func (t *talk) prepare() (out []byte, n int) {
	for _, name := range slices.Sorted(maps.Keys(t.statements)) {
		out = append(out, t.statements[name]...)
	}
	return out, len(t.statements)
}
