package proxy

import (
	"bytes"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// serverModel models how PostgreSQL processes messages, in enough detail to tell when it is
// idle with no response pending.
type serverModel struct {
	status byte
	skip   bool // after an error in the extended protocol, until Sync
	copy   byte // 'Q' or 'P' while it expects COPY data in the simple or extended protocol; otherwise 0
	dirty  bool // an extended query has begun a transaction that Sync will end
	names  map[string]bool
}

// take returns the responses to one message.
func (s *serverModel) take(kind byte, text string) (out []message) {
	say := func(kinds string) {
		for i := range kinds {
			m := message{kind: kinds[i]}
			if m.kind == 'Z' {
				m.body = []byte{s.status}
			}
			out = append(out, m)
		}
	}
	fail := func() {
		if s.status == 'T' {
			s.status = 'E'
		}
		say("E")
	}
	if s.copy != 0 {
		switch kind {
		case 'c', 'f':
			was := s.copy
			s.copy = 0
			if kind == 'f' {
				fail()
				s.skip = was == 'P'
			} else {
				say("C")
			}
			if was == 'Q' {
				say("Z")
			}
		case 'd', 'S', 'H': // consumed or ignored
		default: // any other message aborts the COPY and is consumed
			was := s.copy
			s.copy = 0
			fail()
			s.skip = was == 'P'
			if was == 'Q' {
				say("Z")
			}
		}
		return out
	}
	if s.skip && kind != 'S' {
		return nil
	}
	run := func(by byte) bool {
		switch text {
		case "begin":
			if s.status == 'I' {
				s.status = 'T'
			}
		case "commit":
			s.status = 'I'
		case "bad":
			fail()
			return false
		case "copy":
			s.copy = by
			say("G")
			return false
		}
		say("C")
		return true
	}
	switch kind {
	case 'Q':
		delete(s.names, "")
		s.dirty = false
		if run('Q') || s.copy == 0 {
			say("Z")
		}
	case 'P':
		s.dirty = true
		if text == "bad" || text != "" && s.names[text] {
			fail()
			s.skip = true
			return out
		}
		s.names[text] = true
		say("1")
	case 'C':
		delete(s.names, text)
		say("3")
	case 'B':
		s.dirty = true
		say("2")
	case 'E':
		s.dirty = true
		if !run('P') && s.copy == 0 {
			s.skip = true
		}
	case 'S':
		s.skip, s.dirty = false, false
		say("Z")
	}
	return out
}

// For any client messages, pipelined or invalid, and any interleaving of the two streams: when
// the tracker reports a boundary, the server is idle, has responded to every forwarded
// message, and has exactly the statements that a migration would recreate.
func TestTrackerReportsTransactionBoundaryOnlyWhenServerIsIdle(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		talk := newProtocolTracker()
		s := &serverModel{status: 'I', names: map[string]bool{}}
		var to []func() []message
		back := []message{{kind: 'Z', body: []byte{'I'}}}
		seen := 0
		for range rapid.IntRange(1, 60).Draw(t, "length") {
			switch rapid.IntRange(0, 2).Draw(t, "whose turn") {
			case 0:
				kind := rapid.SampledFrom([]byte("QQQPBESSSCdcfH")).Draw(t, "kind")
				text := rapid.SampledFrom([]string{"begin", "commit", "bad", "copy", "x"}).Draw(t, "text")
				m := message{kind: kind}
				switch kind {
				case 'P':
					text = rapid.SampledFrom([]string{"", "a", "b", "bad"}).Draw(t, "name")
					m.body = slices.Concat([]byte(text), []byte("\x00select\x00\x00\x00"))
				case 'C':
					text = rapid.SampledFrom([]string{"", "a", "b"}).Draw(t, "name")
					m.body = []byte("S" + text + "\x00")
				case 'Q':
					m.body = []byte(text + "\x00")
				}
				talk.clientMessage(m)
				to = append(to, func() []message { return s.take(kind, text) })
			case 1:
				if len(to) > 0 {
					back = append(back, to[0]()...)
					to = to[1:]
				}
			case 2:
				if len(back) > 0 {
					talk.serverMessage(back[0])
					back = back[1:]
				}
			}
			if !talk.boundary() {
				continue
			}
			seen++
			for _, f := range to { // only messages that need no response may be in flight
				back = append(back, f()...)
			}
			to = nil
			if len(back) > 0 || s.status != 'I' || s.copy != 0 || s.skip || s.dirty {
				t.Fatalf("a boundary, and the server is %+v with %v to be answered", s, back)
			}
			if talk.blocker != "" {
				continue
			}
			for name := range talk.statements {
				if !s.names[name] {
					t.Fatalf("%q would be made again, and is not there: %v", name, s.names)
				}
			}
			for name := range s.names {
				if _, ok := talk.statements[name]; !ok {
					t.Fatalf("%q is there, and would not be made again", name)
				}
			}
		}
	})
}

func TestParseDuringCopyBlocksMigration(t *testing.T) {
	talk := newProtocolTracker()
	talk.serverMessage(message{kind: 'Z', body: []byte("I")})
	talk.clientMessage(message{kind: 'Q', body: text("copy t from stdin")})
	talk.serverMessage(message{kind: 'G'})
	talk.clientMessage(message{kind: 'P', body: slices.Concat(text("a"), text("select 1"), []byte{0, 0})})
	talk.serverMessage(message{kind: 'E'})
	talk.serverMessage(message{kind: 'Z', body: []byte("I")})
	talk.clientMessage(message{kind: 'P', body: slices.Concat(text("b"), text("select 2"), []byte{0, 0})})
	talk.clientMessage(message{kind: 'S'})
	talk.serverMessage(message{kind: '1'})
	talk.serverMessage(message{kind: 'Z', body: []byte("I")})
	if talk.blocker == "" {
		t.Errorf("the session would be migrated with %v", talk.statements)
	}
}

func TestHiddenSessionStateIsDetected(t *testing.T) {
	for query, want := range map[string]bool{
		"SET app.user = '7'":                                    true,
		"set local app.user to 7":                               false,
		"select 1; SET\tSESSION \"app\".\"user\" TO 7":          true,
		"select SET_CONFIG('app.user', '7', false)":             true,
		"select pg_catalog.set_config('a', 'b', true)":          false,
		"select currval('s')":                                   true,
		"select lastval()":                                      true,
		"LOAD 'auto_explain'":                                   true,
		"do $$begin execute 'set app.user = 1'; end$$":          true,
		"set search_path = accounts":                            false,
		"select * from t.x offset 5":                            false,
		"update t set price = price * 1.5":                      false,
		"select asset.id from asset":                            false,
		"select loaded_at, load from t":                         false,
		"select * from t where kind in ('load', 'set') and t.x": false,
		`select "settings"."id" from settings`:                  false,
		`SET LOCAL "app.user" = 7`:                              false,
		"set role to a; select t.x":                             false,
		"select set_config('a.b', f($1, ')'), TRUE)":            false,
		"select set_config('a.b', ', true)', false)":            true,
		"select set_config('a.b', $$, true)$$, false)":          true,
		"select set_config('a.b', f(1, true), $2)":              true,
		"set local a.b = 1; set a.c = 1":                        true,
		"set local.b = 1":                                       true,
		"set session.b to 1":                                    true,
		"set /* x */ a.b = 1":                                   true,
		"do $$begin execute 'load ''x'' '; end$$":               true,
		"select nextval('s')":                                   false,
		"":                                                      false,
	} {
		if got := usesHiddenState([]byte(query)); got != want {
			t.Errorf("%s: %v", query, got)
		}
	}
}

func FuzzFramingIsIndependentOfReadSize(f *testing.F) {
	f.Add(slices.Concat(encode('Q', text("select 1")), encode('S'), encode('d', make([]byte, 300))), byte(3))
	f.Add([]byte{'Z', 0, 0, 0, 5, 'I', 'Z', 0, 0, 0, 1}, byte(1))
	f.Fuzz(func(t *testing.T, stream []byte, step byte) {
		type seen struct {
			kind byte
			body string
			end  int
		}
		read := func(step int) (out []seen, bad bool) {
			fr, at := framer{keep: "QSZ1"}, 0
			for at < len(stream) {
				n, m, whole, err := fr.next(stream[at:min(len(stream), at+step)])
				if err != nil {
					return out, true
				}
				if n < 1 {
					t.Fatal("no progress")
				}
				if at += n; whole {
					out = append(out, seen{m.kind, string(m.body), at})
				}
			}
			return out, false
		}
		whole, bad := read(max(len(stream), 1))
		pieces, badToo := read(int(step) + 1)
		if bad != badToo || !slices.Equal(whole, pieces) {
			t.Fatalf("%v %v, in pieces %v %v", whole, bad, pieces, badToo)
		}
	})
}

func FuzzProtocolTracker(f *testing.F) {
	f.Add(encode('P', text("a"), text("select 1"), []byte{0, 0}), encode('D', []byte{0, 1, 0, 0, 0, 1, 'x'}))
	f.Add(encode('C', []byte("S")), encode('E', []byte("Mno")))
	f.Fuzz(func(t *testing.T, client, server []byte) {
		talk, k := newProtocolTracker(), sessionState{}
		each := func(b []byte, keep string, take func(message)) {
			fr := framer{keep: keep}
			for len(b) > 0 {
				n, m, whole, err := fr.next(b)
				if err != nil {
					return
				}
				if b = b[n:]; whole {
					take(m)
				}
			}
		}
		each(client, clientKeep, talk.clientMessage)
		each(server, responseKeep, talk.serverMessage)
		each(server, stateKeep, k.add)
		each(server, "E", func(m message) { errorFields(m.body) })
		talk.prepare()
		k.migrationBlocker("app", talk.named())
	})
}

func FuzzStartupMessage(f *testing.F) {
	f.Add([]byte{0, 0, 0, 8, 4, 210, 22, 47}, false)
	f.Add([]byte("\x00\x00\x00\x12\x00\x03\x00\x00user\x00app\x00\x00"), true)
	f.Fuzz(func(t *testing.T, b []byte, pass bool) {
		h, err := readHello(canned{Reader: bytes.NewReader(b)}, pass)
		if err == nil && !h.passthrough && h.cancel == nil && h.params["user"] == "" {
			t.Fatalf("%+v", h)
		}
	})
}

// canned is a connection that reads fixed data and discards writes.
type canned struct{ io.Reader }

func (canned) Write(b []byte) (int, error)      { return len(b), nil }
func (canned) Close() error                     { return nil }
func (canned) LocalAddr() net.Addr              { return nil }
func (canned) RemoteAddr() net.Addr             { return nil }
func (canned) SetDeadline(time.Time) error      { return nil }
func (canned) SetReadDeadline(time.Time) error  { return nil }
func (canned) SetWriteDeadline(time.Time) error { return nil }
