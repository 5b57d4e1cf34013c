package proxy

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// What it takes to carry a session over to another server: what the old one
// says that it holds, a login in its user's name, and the same again there.

// lookName is that of our statement; it is none that a client would choose.
const lookName = "forestall_look"

// lookQuery gives what a session holds, one thing a row: what, name, value.
// Everything a role may ask of itself without any right. Custom settings that a
// function made (SET app.user inside it) are listed nowhere, nor is what an
// extension keeps: docs/adr/0042.
const lookQuery = `SELECT 'setting', name, pg_catalog.current_setting(name) FROM pg_catalog.pg_settings WHERE source = 'session'
UNION ALL SELECT 'statements', '', pg_catalog.count(*)::pg_catalog.text FROM pg_catalog.pg_prepared_statements WHERE NOT from_sql AND name <> '` + lookName + `'
UNION ALL SELECT 'prepared', name, '' FROM pg_catalog.pg_prepared_statements WHERE from_sql
UNION ALL SELECT 'user', session_user::pg_catalog.text, current_user::pg_catalog.text
UNION ALL SELECT 'temporary', '', '' WHERE pg_catalog.pg_my_temp_schema() <> 0
UNION ALL SELECT 'listen', c, '' FROM pg_catalog.pg_listening_channels() c
UNION ALL SELECT 'cursor', name, '' FROM pg_catalog.pg_cursors WHERE is_holdable
UNION ALL SELECT 'lock', '', '' FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid()`

// question asks for it in the extended protocol under a name of its own, so
// that the client's statement without a name stays.
var question = slices.Concat(
	encode('P', text(lookName), text(lookQuery), []byte{0, 0}),
	encode('B', text(""), text(lookName), make([]byte, 6)),
	encode('E', text(""), make([]byte, 4)),
	encode('C', []byte{'S'}, text(lookName)),
	encode('S'),
)

// lookKeep are the bodies that look takes.
const lookKeep = "DEZ"

// look is the answer to question.
type look struct {
	whole      bool // it has come, good or bad
	user, role string
	statements int
	settings   [][2]string // name and value
	holds      string      // the first thing that binds, of ended
}

// take takes one message of the answer.
func (k *look) take(m message) {
	bind := func(why string) {
		if k.holds == "" {
			k.holds = why
		}
	}
	if k.whole { // what it says now is that it stops
		return
	}
	switch m.kind {
	case 'D':
		row, ok := columns(m.body)
		if !ok || m.cut || len(row) != 3 {
			bind("unknown")
			return
		}
		switch row[0] {
		case "setting":
			k.settings = append(k.settings, [2]string{row[1], row[2]})
		case "statements":
			k.statements, _ = strconv.Atoi(row[2])
		case "user":
			k.user, k.role = row[1], row[2]
		default:
			if ended[row[0]] == "" { // the reason becomes a metric label, and an invalid label panics
				row[0] = "unknown"
			}
			bind(row[0])
		}
	case 'E':
		bind("unknown")
	case 'Z':
		k.whole = true
		if len(m.body) != 1 || m.body[0] != 'I' || k.user == "" {
			bind("unknown")
		}
	}
}

// binds says why a session of user for which statements were seen to be
// prepared cannot be carried over; empty: it can.
func (k *look) binds(user string, statements int) string {
	switch {
	case k.holds != "":
		return k.holds
	case k.user != user || k.role != user:
		return "role"
	case k.statements != statements:
		return "prepared"
	}
	return ""
}

// again is the messages that give a session its settings and statements, and
// how many ParseComplete they bring.
func (k *look) again(statements []byte, n int) (out []byte, parsed int) {
	for _, s := range k.settings {
		out = append(out, encode('P', text(""), text("SELECT pg_catalog.set_config($1, $2, false)"), []byte{0, 0})...)
		args := []byte{0, 0, 0, 2}
		for _, v := range s {
			args = append(binary.BigEndian.AppendUint32(args, uint32(len(v))), v...)
		}
		out = append(out, encode('B', text(""), text(""), args, []byte{0, 0})...)
		out = append(out, encode('E', text(""), make([]byte, 4))...)
	}
	out = append(append(out, statements...), encode('S')...)
	return out, len(k.settings) + n
}

var (
	errReadOnly = errors.New("the server is still a standby")
	errRestore  = errors.New("the new server rejected the session state")
)

// ahead is a session on another server than the client's, made in its name: what
// it is given once the client's is carried over there. params nil: it has yet to
// log in.
type ahead struct {
	*link
	params  map[string]string
	key     []byte
	carries atomic.Pointer[server] // the client's session, once it is there
}

// goAhead logs the session in at e, to which work is to move, while its own server
// still serves: a login costs more than all the rest of a move, and after it all
// would want theirs at once. A standby takes logins, and they outlast its promotion.
// Nobody waits for this; where it fails the session logs in when it moves.
func (s *session) goAhead(ctx context.Context, e *endpoint) {
	s.mu.Lock()
	can := !s.over && s.ahead == nil && s.talk.hides == "" && s.server.e != e && !e.full.Load()
	if can {
		s.ahead = &ahead{} // it is on its way
	}
	on := s.ahead
	s.mu.Unlock()
	if !can {
		return
	}
	s.rt.p.conns.Go(func() {
		a, err := s.loginAhead(ctx, e)
		if err != nil {
			s.rt.p.cfg.Log.Debug("early login to the standby failed", "group", s.rt.group, "err", err)
		}
		if refused, ok := errors.AsType[*pgconn.PgError](err); ok && refused.Code == tooManyConns {
			// Its readers, and whoever looks after it, need the room more.
			e.full.Store(true)
			for _, other := range s.rt.sessions() {
				other.leaveAhead(func(at *endpoint) bool { return at != e })
			}
		}
		s.mu.Lock()
		wanted := s.ahead == on && !s.over && s.server.e != e && s.rt.has(e) && !e.full.Load()
		if s.ahead == on {
			s.ahead = nil
		}
		if wanted {
			s.ahead = a
		}
		s.mu.Unlock()
		if a != nil && !wanted {
			a.leave(s.rt)
		}
	})
}

func (s *session) loginAhead(ctx context.Context, e *endpoint) (*ahead, error) {
	s.rt.mu.Lock()
	address := e.Address
	s.rt.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, aheadWithin)
	defer cancel()
	t := e.logins.enter(ctx, nil)
	if t == nil {
		return nil, ctx.Err()
	}
	c, err := s.rt.dialBackend(ctx, address)
	if err != nil {
		t.end(false)
		return nil, err
	}
	l := &link{Conn: c, e: e, address: address, turn: t}
	l.held.Store(true)
	l.spare.Store(true)
	a := &ahead{link: l}
	l.drop = func(why string) {
		if b := a.carries.Load(); b != nil {
			s.drop(b, why)
			return
		}
		l.Close() //nolint:errcheck // whoever takes it then sees it
	}
	a.params, a.key, err = s.login(ctx, l)
	l.turn.end(err == nil)
	if err != nil || !s.rt.join(ctx, l) {
		l.Close() //nolint:errcheck // closing is all that is wanted
		return nil, errors.Join(err, ctx.Err())
	}
	return a, nil
}

// aheadWithin is how long such a login may take, waiting for its turn included.
const aheadWithin = 5 * time.Second

func (a *ahead) leave(rt *route) {
	a.Close() //nolint:errcheck // closing is all that is wanted
	rt.leave(a.link)
}

// leaveAhead gives up a login ahead, unless has says that its server is in the
// route still.
func (s *session) leaveAhead(has func(*endpoint) bool) {
	s.mu.Lock()
	a := s.ahead
	if a == nil || has != nil && (a.link == nil || has(a.e)) {
		s.mu.Unlock()
		return
	}
	s.ahead = nil
	s.mu.Unlock()
	if a.link != nil {
		a.leave(s.rt)
	}
}

// takeAhead gives the login that was made ahead, if its server takes work now.
func (s *session) takeAhead() *ahead {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.ahead
	if a == nil || a.link == nil {
		return nil
	}
	epoch, ok := s.rt.takes(a.e)
	if !ok {
		return nil
	}
	s.ahead, a.epoch = nil, epoch
	a.spare.Store(false)
	a.held.Store(false)
	return a
}

// move carries the session over to where a leads. why is of ended, and empty when
// that worked; again says that another try may do better.
func (s *session) move(ctx context.Context, a *ahead) (why string, again bool) {
	s.mu.Lock()
	old, user := s.server, s.hello.params["user"]
	parse, n := s.talk.prepare()
	messages, parsed := old.look.again(parse, n)
	s.mu.Unlock()
	l, params, key, err := a.link, a.params, a.key, error(nil)
	if params == nil {
		params, key, err = s.login(ctx, l)
		l.turn.end(err == nil)
	}
	if err == nil {
		err = restore(ctx, l, messages, parsed, params)
	}
	if err == nil && params["in_hot_standby"] == "on" {
		err = errReadOnly
	}
	if err != nil {
		s.rt.leave(l) // where it had joined
		l.Close()     //nolint:errcheck // closing is all that is wanted
		s.rt.p.cfg.Log.Debug("session migration attempt failed", "group", s.rt.group, "resource", l.e.Resource, "user", user, "err", err)
		e, refused := errors.AsType[*pgconn.PgError](err)
		switch {
		case errors.Is(err, errRestore):
			return "restore", false
		case refused && strings.HasPrefix(e.Code, "28"): // invalid authorization
			return "credentials", false
		}
		return "hold_time", true
	}
	b := s.attach(l)
	a.carries.Store(b)
	b.key = key
	old.Close() //nolint:errcheck // closing is all that is wanted
	<-old.done
	if !s.rt.join(ctx, l) {
		s.rt.leave(l) // where it had joined
		l.Close()     //nolint:errcheck // as above
		return "shutdown", false
	}
	s.mu.Lock()
	if s.over {
		s.mu.Unlock()
		s.rt.leave(l)
		l.Close()                //nolint:errcheck // as above
		return "shutdown", false // or whatever it was: that is counted already
	}
	old.held.Store(false)
	s.server, s.parked, s.talk.inside = b, false, true
	news := s.changed(params)
	s.mu.Unlock()
	s.leaveAhead(nil) // one that came too late
	s.rt.p.carried.WithLabelValues(string(s.rt.group)).Inc()
	ok := s.say(b, news, false)
	go s.answer(b)
	if !ok {
		return "hold_time", false
	}
	return "", false
}

// changed is the messages that tell the client which of the server's parameters
// are others now; s.mu is held.
func (s *session) changed(params map[string]string) (out []byte) {
	for _, name := range slices.Sorted(maps.Keys(params)) {
		if v := params[name]; s.shown[name] != v {
			s.shown[name] = v
			out = append(out, encode('S', text(name), text(v))...)
		}
	}
	return out
}

// login begins a session in the client's name on l, as the client began it, by
// the password in the pass file. The server may be a standby.
func (s *session) login(ctx context.Context, l *link) (params map[string]string, key []byte, err error) {
	host, port, err := net.SplitHostPort(l.address)
	if err != nil {
		return nil, nil, err
	}
	quote := func(v string) string { return "'" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(v) + "'" }
	p := maps.Clone(s.hello.params)
	cfg, err := pgconn.ParseConfig(fmt.Sprintf("host=%s port=%s user=%s dbname=%s passfile=%s sslmode=disable",
		quote(host), quote(port), quote(p["user"]), quote(p["database"]), quote(s.rt.spec().Listen.PassFile)))
	if err != nil {
		return nil, nil, err
	}
	delete(p, "user")
	delete(p, "database")
	// Nothing of our own environment: this is the client's session.
	cfg.RuntimeParams, cfg.Fallbacks, cfg.ValidateConnect, cfg.AfterConnect = p, nil, nil, nil
	cfg.LookupFunc = func(context.Context, string) ([]string, error) { return []string{host}, nil }
	cfg.DialFunc = func(context.Context, string, string) (net.Conn, error) { return l.Conn, nil }
	c, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil {
		return nil, nil, err
	}
	if err := c.SyncConn(ctx); err != nil { // else a reader of its own may take what comes next
		return nil, nil, err
	}
	h, err := c.Hijack()
	if err != nil {
		return nil, nil, err
	}
	return h.ParameterStatuses, append(binary.BigEndian.AppendUint32(nil, h.PID), h.SecretKey...), nil
}

// restore sends messages and reads all that they bring: as many ParseComplete
// as parsed, no error. Parameters that change are noted in params.
func restore(ctx context.Context, l *link, messages []byte, parsed int, params map[string]string) error {
	by, _ := ctx.Deadline()
	if err := l.SetDeadline(by); err != nil {
		return err
	}
	if _, err := l.Write(messages); err != nil {
		return err
	}
	r := &stepwise{Conn: l.Conn}
	f := framer{keep: "ESZ"}
	buf := make([]byte, 4<<10)
	for {
		n, err := r.Read(buf)
		if err != nil {
			return err
		}
		_, m, whole, err := f.next(buf[:n])
		switch {
		case err != nil:
			return err
		case !whole:
			continue
		}
		switch m.kind {
		case '1':
			parsed--
		case 'E':
			f := errorFields(m.body)
			if f['S'] != "ERROR" && f['V'] != "ERROR" { // FATAL, perhaps since long ago: another session may do
				return fmt.Errorf("%s: %s", f['V'], f['M'])
			}
			return fmt.Errorf("%w: %s", errRestore, f['M'])
		case 'S':
			if name, rest, ok := cutText(m.body); ok {
				value, _, _ := cutText(rest)
				params[string(name)] = string(value)
			}
		case 'Z':
			if parsed != 0 || string(m.body) != "I" {
				return fmt.Errorf("%w: %d statements were not prepared", errRestore, parsed)
			}
			return l.SetDeadline(time.Time{})
		}
	}
}
