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

// This file migrates a PostgreSQL session to another server. The router reads the session's
// state from the old server, logs in to the new one as the same user, and restores the state.

// stateStatement names the router's prepared statement. Clients are unlikely to use this name.
const stateStatement = "forestall_look"

// stateQuery returns a session's state as rows of kind, name and value. It needs no
// privileges. It cannot list custom settings made inside a function (SET app.user) or the
// state of extensions; see docs/adr/0042.
const stateQuery = `SELECT 'setting', name, pg_catalog.current_setting(name) FROM pg_catalog.pg_settings WHERE source = 'session'
UNION ALL SELECT 'statements', '', pg_catalog.count(*)::pg_catalog.text FROM pg_catalog.pg_prepared_statements WHERE NOT from_sql AND name <> '` + stateStatement + `'
UNION ALL SELECT 'prepared', name, '' FROM pg_catalog.pg_prepared_statements WHERE from_sql
UNION ALL SELECT 'user', session_user::pg_catalog.text, current_user::pg_catalog.text
UNION ALL SELECT 'temporary', '', '' WHERE pg_catalog.pg_my_temp_schema() <> 0
UNION ALL SELECT 'listen', c, '' FROM pg_catalog.pg_listening_channels() c
UNION ALL SELECT 'cursor', name, '' FROM pg_catalog.pg_cursors WHERE is_holdable
UNION ALL SELECT 'lock', '', '' FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid()`

// stateRequest runs stateQuery as a named statement in the extended protocol, so that the
// client's unnamed statement survives.
var stateRequest = slices.Concat(
	encode('P', text(stateStatement), text(stateQuery), []byte{0, 0}),
	encode('B', text(""), text(stateStatement), make([]byte, 6)),
	encode('E', text(""), make([]byte, 4)),
	encode('C', []byte{'S'}, text(stateStatement)),
	encode('S'),
)

// stateKeep lists the PostgreSQL message types whose bodies sessionState.add needs: DataRow,
// ErrorResponse and ReadyForQuery.
const stateKeep = "DEZ"

// sessionState is the parsed response to stateRequest.
type sessionState struct {
	complete   bool // the response has ended, with or without an error
	user, role string
	statements int
	settings   [][2]string // name and value
	blocker    string      // the first obstacle to migration, as a key of endReasons
}

// add processes one message of the response.
func (k *sessionState) add(m message) {
	bind := func(why string) {
		if k.blocker == "" {
			k.blocker = why
		}
	}
	if k.complete { // any later message announces the server's shutdown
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
			if endReasons[row[0]] == "" { // the reason becomes a metric label, and an invalid label panics
				row[0] = "unknown"
			}
			bind(row[0])
		}
	case 'E':
		bind("unknown")
	case 'Z':
		k.complete = true
		if len(m.body) != 1 || m.body[0] != 'I' || k.user == "" {
			bind("unknown")
		}
	}
}

// migrationBlocker returns why the session cannot be migrated, or "" if it can. user is the
// login user, and statements is the number of named statements that the router has tracked.
func (k *sessionState) migrationBlocker(user string, statements int) string {
	switch {
	case k.blocker != "":
		return k.blocker
	case k.user != user || k.role != user:
		return "role"
	case k.statements != statements:
		return "prepared"
	}
	return ""
}

// restoreMessages returns the messages that restore the session's settings and statements, and
// the number of ParseComplete responses to expect.
func (k *sessionState) restoreMessages(statements []byte, n int) (out []byte, parsed int) {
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

// earlyLogin is a connection to the migration's destination, logged in as the client's user.
// If params is nil, the login has not been done yet.
type earlyLogin struct {
	*link
	params    map[string]string
	key       []byte
	adoptedBy atomic.Pointer[server] // set once the client's session has migrated to it
}

// startEarlyLogin logs in to the destination e in the background while the current server
// still serves. A login is the most expensive part of a migration, and all sessions would
// otherwise log in at once. A standby accepts logins, and they survive its promotion. If this
// fails, the session logs in when it migrates.
func (s *session) startEarlyLogin(ctx context.Context, e *endpoint) {
	s.mu.Lock()
	can := !s.over && s.early == nil && s.tracker.blocker == "" && s.server.e != e && !e.full.Load()
	if can {
		s.early = &earlyLogin{} // placeholder while the login is in progress
	}
	on := s.early
	s.mu.Unlock()
	if !can {
		return
	}
	s.rt.p.conns.Go(func() {
		a, err := s.loginEarly(ctx, e)
		if err != nil {
			s.rt.p.cfg.Log.Debug("early login to the standby failed", "group", s.rt.group, "err", err)
		}
		if refused, ok := errors.AsType[*pgconn.PgError](err); ok && refused.Code == tooManyConns {
			// The standby has reached its connection limit. Close all sessions' advance logins
			// there, to free slots for its readers and for monitoring.
			e.full.Store(true)
			for _, other := range s.rt.sessions() {
				other.dropEarlyLogin(func(at *endpoint) bool { return at != e })
			}
		}
		s.mu.Lock()
		wanted := s.early == on && !s.over && s.server.e != e && s.rt.has(e) && !e.full.Load()
		if s.early == on {
			s.early = nil
		}
		if wanted {
			s.early = a
		}
		s.mu.Unlock()
		if a != nil && !wanted {
			a.discard(s.rt)
		}
	})
}

func (s *session) loginEarly(ctx context.Context, e *endpoint) (*earlyLogin, error) {
	s.rt.mu.Lock()
	address := e.Address
	s.rt.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, earlyLoginTimeout)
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
	l := &link{Conn: c, e: e, address: address, loginSlot: t}
	l.held.Store(true)
	l.spare.Store(true)
	a := &earlyLogin{link: l}
	l.drop = func(why string) {
		if b := a.adoptedBy.Load(); b != nil {
			s.drop(b, why)
			return
		}
		l.Close()
	}
	a.params, a.key, err = s.login(ctx, l)
	l.loginSlot.end(err == nil)
	if err != nil || !s.rt.join(ctx, l) {
		l.Close()
		return nil, errors.Join(err, ctx.Err())
	}
	return a, nil
}

// earlyLoginTimeout limits an early login, including its time in the login queue.
const earlyLoginTimeout = 5 * time.Second

func (a *earlyLogin) discard(rt *route) {
	a.Close()
	rt.leave(a.link)
}

// dropEarlyLogin closes the connection that was opened in advance for the session's migration,
// unless the function has reports that its server is still in the route.
func (s *session) dropEarlyLogin(has func(*endpoint) bool) {
	s.mu.Lock()
	a := s.early
	if a == nil || has != nil && (a.link == nil || has(a.e)) {
		s.mu.Unlock()
		return
	}
	s.early = nil
	s.mu.Unlock()
	if a.link != nil {
		a.discard(s.rt)
	}
}

// takeEarlyLogin returns the connection that was opened in advance for the session's
// migration, if its server now accepts traffic. Otherwise it returns nil.
func (s *session) takeEarlyLogin() *earlyLogin {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.early
	if a == nil || a.link == nil {
		return nil
	}
	epoch, ok := s.rt.acceptsTraffic(a.e)
	if !ok {
		return nil
	}
	s.early, a.epoch = nil, epoch
	a.spare.Store(false)
	a.held.Store(false)
	return a
}

// migrate moves the session to the server that a is connected to. why is the reason for a
// failure, as a key of endReasons, or empty on success. again reports whether a retry may
// succeed.
func (s *session) migrate(ctx context.Context, a *earlyLogin) (why string, again bool) {
	s.mu.Lock()
	old, user := s.server, s.hello.params["user"]
	parse, n := s.tracker.prepare()
	messages, parsed := old.state.restoreMessages(parse, n)
	s.mu.Unlock()
	l, params, key, err := a.link, a.params, a.key, error(nil)
	if params == nil {
		params, key, err = s.login(ctx, l)
		l.loginSlot.end(err == nil)
	}
	if err == nil {
		err = restore(ctx, l, messages, parsed, params)
	}
	if err == nil && params["in_hot_standby"] == "on" && !s.rt.p.cfg.ReadOnly {
		err = errReadOnly
	}
	if err != nil {
		s.rt.leave(l) // an early login has already joined the route
		l.Close()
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
	a.adoptedBy.Store(b)
	b.key = key
	old.Close()
	<-old.done
	if !s.rt.join(ctx, l) {
		s.rt.leave(l) // an early login has already joined the route
		l.Close()
		return "shutdown", false
	}
	s.mu.Lock()
	if s.over {
		s.mu.Unlock()
		s.rt.leave(l)
		l.Close()
		return "shutdown", false // the actual reason is already recorded
	}
	old.held.Store(false)
	s.server, s.parked, s.tracker.inside = b, false, true
	news := s.parameterUpdates(params)
	s.mu.Unlock()
	s.dropEarlyLogin(nil) // an early login may have finished meanwhile
	s.rt.p.migrated.WithLabelValues(string(s.rt.group)).Inc()
	ok := s.writeToClient(b, news, false)
	go s.relayResponses(b)
	if !ok {
		return "hold_time", false
	}
	return "", false
}

// parameterUpdates returns ParameterStatus messages for the parameters that differ on the new
// server. The caller holds s.mu.
func (s *session) parameterUpdates(params map[string]string) (out []byte) {
	for _, name := range slices.Sorted(maps.Keys(params)) {
		if v := params[name]; s.clientParams[name] != v {
			s.clientParams[name] = v
			out = append(out, encode('S', text(name), text(v))...)
		}
	}
	return out
}

// login authenticates on l with the client's startup parameters and the password from the pass
// file. The server may be a standby.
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
	// Use only the client's parameters, and none from the agent's environment.
	cfg.RuntimeParams, cfg.Fallbacks, cfg.ValidateConnect, cfg.AfterConnect = p, nil, nil, nil
	cfg.LookupFunc = func(context.Context, string) ([]string, error) { return []string{host}, nil }
	cfg.DialFunc = func(context.Context, string, string) (net.Conn, error) {
		return &scramDetector{Conn: l.Conn, cfg: cfg}, nil
	}
	c, err := pgconn.ConnectConfig(ctx, cfg)
	if err != nil {
		return nil, nil, err
	}
	if err := c.SyncConn(ctx); err != nil { // otherwise pgconn's background reader may consume the next message
		return nil, nil, err
	}
	h, err := c.Hijack()
	if err != nil {
		return nil, nil, err
	}
	return h.ParameterStatuses, append(binary.BigEndian.AppendUint32(nil, h.PID), h.SecretKey...), nil
}

// restore sends messages and reads the responses, which must contain parsed ParseComplete
// messages and no error. It records changed parameters in params.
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
			if f['S'] != "ERROR" && f['V'] != "ERROR" { // FATAL, possibly sent long ago; a new connection may succeed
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
