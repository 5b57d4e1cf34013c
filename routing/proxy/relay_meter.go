package proxy

import (
	"bytes"
	"encoding/binary"
	"hash/maphash"
	"strconv"
	"time"

	"github.com/forestall/forestall/routing/internal/balance"
	"github.com/forestall/forestall/routing/internal/pace"
)

const (
	// loginTurns is how many responses a database's login can take.
	loginTurns = 5
	// longestMySQLClose is the size of COM_STMT_CLOSE with TLS. Like the shorter COM_QUIT, it gets no response.
	longestMySQLClose = 38
)

// relayMeter measures a connection whose protocol is unknown, from the first bytes after each change of
// direction. It recognizes HTTP/1, and a database that refuses a session.
type relayMeter struct {
	*meter
	connected time.Time
	timed     bool          // the first request's latency is recorded; a server's greeting may precede that request
	turns     int           // responses so far
	mysql     bool          // the server has greeted as MySQL does
	statement bool          // the latest request belongs to the login or the first statements of MySQL, and must get a response
	left      bool          // the client has ended its stream while it waited, so no response serves it
	spent     time.Duration // by the client, in waiting for the responses so far
	result    outcome       // of the connection
	taken     pace.Turns
}

// newRelayMeter begins to measure a new session, which is open until the endpoint's first bytes, or one
// that another router has begun.
func newRelayMeter(m *meter, adopted bool) *relayMeter {
	r := &relayMeter{meter: m, taken: m.usual.Turns()}
	if m.session = &r.taken; adopted {
		m.heard, m.weighs, r.timed, r.turns = time.Now(), false, true, loginTurns
		return r
	}
	r.connected = time.Now()
	m.kind, m.open, m.quiet = pace.Greeting, true, r.connected
	return r
}

// onRequest records that the client's bytes are being sent to the endpoint.
func (m *relayMeter) onRequest(chunk []byte) {
	m.update(func(now time.Time) {
		switch {
		case m.streams:
		case !m.asked.IsZero():
			if m.quiet = now; m.sawHTTP {
				m.feed(now)
			} else if now.Sub(m.asked) >= pace.MinWait {
				m.taken.Reset()
			}
		case bytes.HasPrefix(chunk, []byte(http2Start)):
			m.begin(expected{}, now)
			m.streams = true
		default:
			e := expectedFor(chunk)
			m.begin(e, now)
			m.sawHTTP = m.sawHTTP || e.due
			m.open = e.due || m.heard.IsZero() // in another protocol, the client may not expect a response
			m.statement = m.mysql && (m.turns == 1 || m.turns <= loginTurns && len(chunk) > longestMySQLClose)
			login := m.open && beginsLogin(chunk)
			m.due = e.due || login || m.open && m.usual.HasServed(e.kind)
			if m.taken.Ask(chunk); m.sawHTTP || login {
				m.session = nil
			}
		}
	})
}

func expectedFor(request []byte) expected {
	line, _, _ := bytes.Cut(request[:min(len(request), 2048)], []byte("\r"))
	method, rest, _ := bytes.Cut(line, []byte(" "))
	target, version, _ := bytes.Cut(rest, []byte(" "))
	if !bytes.HasPrefix(version, []byte("HTTP/1.")) {
		return expected{kind: pace.Session}
	}
	if bytes.Contains(request, []byte("pgrade: websocket")) {
		method = []byte("websocket")
	}
	waits := pace.Waits(string(target)) || bytes.Contains(request, []byte(eventStream)) || bytes.Contains(request, []byte("refer: wait="))
	return expected{kind: pace.KindOf(string(method), string(target)), targetHash: maphash.Bytes(targetSeed, target), due: true, atWill: waits}
}

// beginsLogin reports whether b begins a login to PostgreSQL or Redis, which a working server responds to at once.
func beginsLogin(b []byte) bool {
	if len(b) >= 8 && int(binary.BigEndian.Uint32(b)) == len(b) {
		code := binary.BigEndian.Uint32(b[4:])
		return code == helloSSL || code&^0xffff == helloVersion
	}
	command, _, _ := bytes.Cut(b[min(len(b), len("*2\r\n$4\r\n")):], []byte("\r"))
	return bytes.HasPrefix(b, []byte("*")) && (bytes.EqualFold(command, []byte("AUTH")) || bytes.EqualFold(command, []byte("HELLO")))
}

// onResponse records the endpoint's bytes.
func (m *relayMeter) onResponse(chunk []byte) {
	m.update(func(now time.Time) {
		if m.left {
			m.open = false
			m.responded(false, now)
			return
		}
		first, asked, status := m.heard.IsZero(), !m.asked.IsZero(), statusIn(chunk)
		refuses := m.turns <= loginTurns && !m.sawHTTP && m.result == served && refusesLogin(chunk)
		if !first && !asked && status == 0 && !refuses {
			m.heard = now
			return
		}
		if first && !asked {
			m.begin(expected{kind: pace.Greeting}, m.connected)
		}
		if first && greetsAsMySQL(chunk) {
			m.session, m.mysql = nil, true
		}
		if asked && m.session != nil {
			m.session.Answer(now.Sub(m.asked))
		}
		m.responded(asked && !m.timed, now)
		m.spent += m.waited
		if asked && !m.timed && status == 0 {
			m.durations.Add(m.waited - m.rtt)
		}
		if asked && status == 0 && !m.sawHTTP && !m.streams {
			m.addWait(m.waited)
		}
		m.timed, m.streams = m.timed || asked, m.streams || status == 101
		switch {
		case status >= 200 || status == 101:
			if m.result == served { // otherwise it has been counted
				m.open = true
			}
			m.end(outcomeOf(status), now)
			m.settle(outcomeOf(status).forBalancer(), now)
		case first && refusesSession(chunk), refuses:
			m.open = true
			m.fail(serverError, now)
		case first && status == 0:
			m.usual.Served(m.kind, m.longest, now)
		}
		if m.open, m.turns = false, m.turns+1; m.turns > loginTurns && !m.sawHTTP {
			m.exchanges.Add(1)
		}
		m.settle(balance.Answered, now)
	})
}

func statusIn(response []byte) int {
	if len(response) < 12 || !bytes.HasPrefix(response, []byte("HTTP/1.")) {
		return 0
	}
	status, _ := strconv.Atoi(string(response[9:12])) // 0 if it is invalid
	return status
}

// isFirstMySQLPacket reports whether b is one packet with the sequence number 0.
func isFirstMySQLPacket(b []byte) bool {
	return len(b) > 6 && int(b[0])|int(b[1])<<8 == len(b)-4 && b[2] == 0 && b[3] == 0
}

func greetsAsMySQL(b []byte) bool {
	const protocolVersion = 10
	return isFirstMySQLPacket(b) && b[4] == protocolVersion
}

// refusesSession reports whether the first bytes of a server are MySQL's or Redis's refusal of a new session.
func refusesSession(b []byte) bool {
	mysqlError := isFirstMySQLPacket(b) && b[4] == 0xff
	return mysqlError || bytes.HasPrefix(b, []byte("-ERR max number of clients")) || bytes.HasPrefix(b, []byte("-LOADING "))
}

// refusesLogin reports whether b has a fault of PostgreSQL, or MySQL's error 1040 or 1203. These follow the user's name.
func refusesLogin(b []byte) bool {
	if _, fields, fatal := bytes.Cut(b[:min(len(b), 2048)], []byte("\x00VFATAL\x00")); fatal {
		return isServerFault(fields)
	}
	return len(b) > 6 && int(b[0]) == len(b)-4 && (string(b[4:7]) == "\xff\x10\x04" || string(b[4:7]) == "\xff\xb3\x04")
}

// fail records the outcome of the open request as that of the connection. The caller holds m.mu.
func (m *relayMeter) fail(how outcome, now time.Time) {
	m.result = how
	m.end(how, now)
	m.settle(how.forBalancer(), now)
}

// onClientEnd records that the client has stopped sending. It may still wait for a response.
func (m *relayMeter) onClientEnd() {
	m.update(func(now time.Time) {
		m.left = !m.quiet.IsZero() && now.Sub(m.quiet) >= pace.MinWait
		if m.taken.Reset(); m.giveUp(now) == unanswered {
			m.fail(unanswered, now)
		} else if m.statement && !m.asked.IsZero() && m.spent+now.Sub(m.asked) >= pace.MinWait {
			m.open, m.kind = true, pace.KindOf("SQL", "") // unfamiliar, because it may have been a long query
			m.fail(unanswered, now)
		}
	})
}

// onDrop records that the router closes the connection.
func (m *relayMeter) onDrop(why string) {
	m.update(func(now time.Time) {
		if m.open, m.result = false, outcomeOfDrop(why); why == "drain" && m.session != nil && !m.asked.IsZero() {
			m.session.Cut(now.Sub(m.asked))
		}
	})
}

// onClose returns the outcome of the connection. byEndpoint means that the endpoint closed it before it had sent anything.
func (m *relayMeter) onClose(byEndpoint bool) (how outcome) {
	m.update(func(now time.Time) {
		if byEndpoint && m.open {
			m.fail(broken, now)
		}
		m.settle(balance.GivenUp, now)
		how = m.result
	})
	return how
}
