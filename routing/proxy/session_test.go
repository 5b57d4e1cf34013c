package proxy

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/testkit/memnet"
)

// pgFixture is an in-memory network with a router, a client and fake PostgreSQL servers. The
// fakes keep enough session state to verify a migration.
type pgFixture struct {
	*testing.T
	net     *memnet.Network
	proxy   *Proxy
	metrics *prometheus.Registry
	version uint64
	route   forestall.Route
}

func newPGFixture(t *testing.T, edit func(*Config, *forestall.Route)) *pgFixture {
	w := &pgFixture{T: t, net: memnet.New(1), metrics: prometheus.NewRegistry()}
	router := w.net.Host("router")
	pass := filepath.Join(t.TempDir(), "pass")
	if err := os.WriteFile(pass, []byte("*:*:*:app:secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg := Config{
		Metrics: w.metrics,
		Listen:  func(string) (net.Listener, error) { return router.Listen(5432) },
		Dial:    func(ctx context.Context, a string) (net.Conn, error) { return router.DialContext(ctx, "tcp", a) },
	}
	w.route = forestall.Route{Group: "db", Listen: forestall.ListenSpec{
		Address: "router:5432", Protocol: forestall.ProtocolPostgres, PassFile: pass,
		HoldFor: forestall.Duration(2 * time.Second), HoldMax: 8,
	}}
	if edit != nil {
		edit(&cfg, &w.route)
	}
	w.proxy = run(t, cfg)
	synctest.Wait()
	return w
}

// weights applies a route of the given epoch with these weights for servers a and b.
func (w *pgFixture) weights(epoch uint64, a, b int) {
	w.Helper()
	w.version++
	w.route.Version, w.route.Epoch = w.version, epoch
	w.route.Endpoints = []forestall.Endpoint{end("a", "a:5432", a), end("b", "b:5432", b)}
	w.apply()
}

func (w *pgFixture) apply() {
	w.Helper()
	if err := w.proxy.Apply(w.Context(), w.route); err != nil {
		w.Fatal(err)
	}
	synctest.Wait()
}

func (w *pgFixture) status(name string) forestall.EndpointStatus {
	for _, e := range w.proxy.Status()[0].Endpoints {
		if string(e.Resource) == name {
			return e
		}
	}
	return forestall.EndpointStatus{}
}

// count returns the value of a counter, filtered by its reason label unless reason is empty.
func (w *pgFixture) count(metric, reason string) float64 {
	w.Helper()
	all, err := w.metrics.Gather()
	if err != nil {
		w.Fatal(err)
	}
	sum := 0.0
	for _, f := range all {
		for _, m := range f.GetMetric() {
			hit := reason == ""
			for _, l := range m.GetLabel() {
				hit = hit || l.GetName() == "reason" && l.GetValue() == reason
			}
			if f.GetName() == metric && hit {
				sum += m.GetCounter().GetValue()
			}
		}
	}
	return sum
}

// fakePostgres implements as much of a PostgreSQL server as the router can observe.
type fakePostgres struct {
	name         string
	l            net.Listener
	mu           sync.Mutex // guards the fields below
	conns        map[*fakeSession]struct{}
	queries      []string // every query, in order
	cancelled    []string // process IDs of the cancel requests received
	pids         uint32
	unresponsive bool // suppresses responses
}

type fakeSession struct {
	net.Conn
	*pgproto3.Backend
	pid        uint32
	status     byte
	statements map[string]string
	settings   map[string]string
	holds      string
}

func (w *pgFixture) server(name string, first uint32) *fakePostgres {
	l, err := w.net.Host(name).Listen(5432)
	if err != nil {
		w.Fatal(err)
	}
	p := &fakePostgres{name: name, l: l, conns: map[*fakeSession]struct{}{}, pids: first}
	var all sync.WaitGroup
	all.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			all.Go(func() { defer c.Close(); p.serve(c) })
		}
	})
	w.Cleanup(func() {
		l.Close()
		p.stop()
		all.Wait()
	})
	return p
}

// stop simulates a fast shutdown, which sends an error to every session and closes it.
func (p *fakePostgres) stop() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for s := range p.conns {
		s.Write(fatal(adminShutdown, "terminating connection due to administrator command"))
		s.Close()
	}
	clear(p.conns)
}

func (p *fakePostgres) receivedQueries() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]string{}, p.queries...)
}

func (p *fakePostgres) serve(c net.Conn) {
	s := &fakeSession{Conn: c, Backend: pgproto3.NewBackend(c, c), status: 'I', statements: map[string]string{}, settings: map[string]string{}}
	hello, err := s.ReceiveStartupMessage()
	switch hello := hello.(type) {
	case *pgproto3.CancelRequest:
		p.mu.Lock()
		p.cancelled = append(p.cancelled, fmt.Sprint(hello.ProcessID))
		p.mu.Unlock()
		return
	case *pgproto3.SSLRequest:
		c.Write([]byte("S and then what only the client understands"))
		return
	case *pgproto3.StartupMessage:
		for k, v := range hello.Parameters {
			s.settings[k] = v
		}
	default:
		_ = err
		return
	}
	s.Send(&pgproto3.AuthenticationCleartextPassword{})
	s.Flush()
	s.SetAuthType(pgproto3.AuthTypeCleartextPassword)
	if m, err := s.Receive(); err != nil {
		return
	} else if m, ok := m.(*pgproto3.PasswordMessage); !ok || m.Password != "secret" {
		c.Write(fatal("28P01", "password authentication failed"))
		return
	}
	p.mu.Lock()
	p.pids++
	s.pid = p.pids
	p.conns[s] = struct{}{}
	p.mu.Unlock()
	s.Send(&pgproto3.AuthenticationOk{})
	s.Send(&pgproto3.ParameterStatus{Name: "cluster_name", Value: p.name})
	s.Send(&pgproto3.BackendKeyData{ProcessID: s.pid, SecretKey: []byte("shhh")})
	s.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	s.Flush()
	skip := false
	for {
		m, err := s.Receive()
		p.mu.Lock()
		mute := p.unresponsive
		p.mu.Unlock()
		if err != nil {
			p.mu.Lock()
			delete(p.conns, s)
			p.mu.Unlock()
			return
		}
		if _, sync := m.(*pgproto3.Sync); skip && !sync {
			continue
		}
		switch m := m.(type) {
		case *pgproto3.Query:
			if word, _, _ := strings.Cut(m.String, " "); !strings.Contains("begin commit hold set SET", word) || word == "" {
				s.Send(oneColumn)
			}
			p.query(s, m.String)
			s.Send(&pgproto3.ReadyForQuery{TxStatus: s.status})
		case *pgproto3.Parse:
			if _, taken := s.statements[m.Name]; taken && m.Name != "" || m.Query == "nonsense" {
				s.Send(&pgproto3.ErrorResponse{Severity: "ERROR", Code: "42P05", Message: "no"})
				skip = true
				break
			}
			s.statements[m.Name] = m.Query
			s.Send(&pgproto3.ParseComplete{})
		case *pgproto3.Bind:
			query, ok := s.statements[m.PreparedStatement]
			if !ok {
				s.Send(&pgproto3.ErrorResponse{Severity: "ERROR", Code: "26000", Message: "no such statement"})
				skip = true
				break
			}
			s.Send(&pgproto3.BindComplete{})
			switch {
			case query == stateQuery:
				s.reportState()
			case strings.Contains(query, "set_config"):
				s.settings[string(m.Parameters[0])] = string(m.Parameters[1])
				s.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")})
			default:
				p.query(s, query)
			}
		case *pgproto3.Describe:
			s.Send(&pgproto3.ParameterDescription{})
			s.Send(oneColumn)
		case *pgproto3.Close:
			delete(s.statements, m.Name)
			s.Send(&pgproto3.CloseComplete{})
		case *pgproto3.Sync:
			skip = false
			s.Send(&pgproto3.ReadyForQuery{TxStatus: s.status})
		}
		if mute {
			continue
		}
		if s.Flush() != nil {
			return
		}
	}
}

var oneColumn = &pgproto3.RowDescription{Fields: []pgproto3.FieldDescription{{Name: []byte("v"), DataTypeOID: 25, DataTypeSize: -1, TypeModifier: -1}}}

func (p *fakePostgres) query(s *fakeSession, q string) {
	p.mu.Lock()
	p.queries = append(p.queries, q)
	p.mu.Unlock()
	tag := strings.ToUpper(q)
	switch word, arg, _ := strings.Cut(q, " "); word {
	case "SET":
	case "begin":
		s.status = 'T'
	case "commit":
		s.status = 'I'
	case "hold":
		s.holds = arg
	case "set":
		name, value, _ := strings.Cut(arg, " ")
		s.settings["session."+name] = value
		s.settings[name] = value
	case "show":
		s.Send(&pgproto3.DataRow{Values: [][]byte{[]byte(s.settings[arg])}})
	default:
		s.Send(&pgproto3.DataRow{Values: [][]byte{[]byte(p.name)}})
	}
	s.Send(&pgproto3.CommandComplete{CommandTag: []byte(tag)})
}

// reportState responds to stateQuery.
func (s *fakeSession) reportState() {
	row := func(v ...string) {
		b := make([][]byte, len(v))
		for i := range v {
			b[i] = []byte(v[i])
		}
		s.Send(&pgproto3.DataRow{Values: b})
	}
	named := 0
	for n := range s.statements {
		if n != "" && n != stateStatement {
			named++
		}
	}
	row("statements", "", fmt.Sprint(named))
	user := s.settings["user"]
	if s.holds == "role" {
		row("user", user, "other")
	} else {
		row("user", user, user)
	}
	if s.holds != "" && s.holds != "role" {
		row(s.holds, "x", "")
	}
	for name := range s.settings {
		if plain, ok := strings.CutPrefix(name, "session."); ok {
			row("setting", plain, s.settings[plain])
		}
	}
	s.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT 2")})
}

// client connects through the router as user app.
func (w *pgFixture) client() *pgconn.PgConn {
	w.Helper()
	c, err := w.dial()
	if err != nil {
		w.Fatal(err)
	}
	return c
}

func (w *pgFixture) dial() (*pgconn.PgConn, error) {
	cfg, err := pgconn.ParseConfig("host=router user=app password=secret dbname=shop sslmode=disable passfile=/dev/null")
	if err != nil {
		return nil, err
	}
	cfg.RuntimeParams = map[string]string{"application_name": "till"}
	cfg.LookupFunc = func(context.Context, string) ([]string, error) { return []string{"router"}, nil }
	cfg.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return w.net.Host("client").DialContext(ctx, "tcp", "router:5432")
	}
	c, err := pgconn.ConnectConfig(w.Context(), cfg)
	if err == nil {
		w.Cleanup(func() { c.Conn().Close() })
	}
	return c, err
}

// ask runs q and returns its first value, if any.
func ask(c *pgconn.PgConn, q string) (string, error) {
	results, err := c.Exec(context.Background(), q).ReadAll()
	if err != nil {
		return "", err
	}
	for _, r := range results {
		for _, row := range r.Rows {
			return string(row[0]), nil
		}
	}
	return "", nil
}

func (w *pgFixture) want(c *pgconn.PgConn, q, want string) {
	w.Helper()
	if got, err := ask(c, q); err != nil || got != want {
		w.Fatalf("%s: %q, %v; want %q", q, got, err, want)
	}
}

// later is a query that runs in the background. Its result is set when done is closed.
type later struct {
	done chan struct{}
	got  string
	err  error
	at   time.Time
}

func (w *pgFixture) later(c *pgconn.PgConn, q string) *later {
	l := &later{done: make(chan struct{})}
	go func() {
		defer close(l.done)
		l.got, l.err = ask(c, q)
		l.at = time.Now()
	}()
	synctest.Wait()
	return l
}

func (l *later) waiting() bool {
	select {
	case <-l.done:
		return false
	default:
		return true
	}
}

// code returns the SQLSTATE of err, "none" for nil, or "cut" for any other error.
func code(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	if err == nil {
		return "none"
	}
	return "cut"
}

func TestQueuedConnectionsResumeImmediatelyOnRouteChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newPGFixture(t, func(c *Config, _ *forestall.Route) { c.DialTimeout = time.Minute })
		w.server("a", 0)
		b := w.server("b", 100)
		w.weights(1, 100, 0)
		w.net.Isolate("a") // the host is lost, so dials to it hang
		type arrival struct {
			err error
			at  time.Time
		}
		got := make(chan arrival, 3)
		connect := func() {
			_, err := w.dial()
			got <- arrival{err, time.Now()}
		}
		go connect()
		synctest.Wait()
		w.weights(1, 0, 0)
		go connect()
		go connect()
		synctest.Wait()
		time.Sleep(time.Second)
		flip := time.Now()
		w.weights(2, 0, 100)
		for range 3 {
			if a := <-got; a.err != nil || a.at.Sub(flip) >= time.Millisecond {
				t.Errorf("released %s after the flip: %v", a.at.Sub(flip), a.err)
			}
		}
		if n := w.status("a").Failed; n != 0 {
			t.Errorf("%d failures of a for dials that the route ended", n)
		}
		_ = b
	})
}

// logins returns the number of logins so far.
func (p *fakePostgres) logins(first uint32) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return int(p.pids - first)
}

func TestSessionsLogInToDestinationBeforeSwitchover(t *testing.T) {
	const goes, isUndone, logsAllOut = "the move completes", "the move is rolled back", "the standby ends all sessions before"
	for _, scenario := range []string{goes, isUndone, logsAllOut} {
		t.Log(scenario)
		back := scenario == isUndone
		synctest.Test(t, func(t *testing.T) {
			w := newPGFixture(t, nil)
			_, b := w.server("a", 0), w.server("b", 100)
			w.weights(1, 100, 0)
			one, two := w.client(), w.client()
			w.want(one, "set search_path accounts", "")
			w.weights(1, 100, 0)
			if n := b.logins(100); n != 2 || w.status("b").Held != 2 || w.status("b").Open != 0 {
				t.Errorf("%d logins at b, which has %+v", n, w.status("b"))
			}
			w.want(two, "who", "a") // the early login is invisible to the client
			w.weights(1, 0, 0)
			if s := w.status("a"); s.Open != 0 || s.Held != 2 {
				t.Errorf("the sessions must stay on a until the route changes: %+v", s)
			}
			request := w.later(one, "show search_path")
			switch scenario {
			case isUndone:
				w.weights(1, 100, 0)
			case logsAllOut:
				b.stop()
				w.weights(2, 0, 100)
			case goes:
				b.l.Close() // b accepts no further connections
				w.weights(2, 0, 100)
			}
			<-request.done
			if request.err != nil || request.got != "accounts" {
				t.Errorf("%q, %v", request.got, request.err)
			}
			w.want(two, "who", map[bool]string{true: "a", false: "b"}[back])
			if s := w.status("b"); !back && (s.Open != 2 || s.Held != 0) {
				t.Errorf("b has %+v", s)
			}
		})
	}
}

func TestSessionPausesBetweenTransactionsAndMigrates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newPGFixture(t, nil)
		a, b := w.server("a", 0), w.server("b", 100)
		w.weights(1, 100, 0)
		idle, busy := w.client(), w.client()
		if _, err := idle.Prepare(t.Context(), "which", "who", nil); err != nil {
			t.Fatal(err)
		}
		w.want(idle, "set search_path accounts", "")
		w.want(busy, "begin", "")
		w.weights(1, 0, 0)
		if s := w.status("a"); s.Open != 1 || s.Held != 1 {
			t.Errorf("one is in a transaction, one waits: %+v", s)
		}
		w.want(busy, "who", "a") // an open transaction continues on its server
		request := w.later(idle, "who")
		w.want(busy, "commit", "")
		synctest.Wait()
		if s := w.status("a"); s.Open != 0 || s.Held != 2 || !request.waiting() {
			t.Errorf("both wait: %+v", s)
		}
		a.stop()
		synctest.Wait()
		time.Sleep(time.Second)
		flip := time.Now()
		w.weights(2, 0, 100)
		<-request.done
		if request.err != nil || request.got != "b" || request.at.Sub(flip) >= time.Millisecond {
			t.Errorf("got %q, %v, %s after the flip", request.got, request.err, request.at.Sub(flip))
		}
		w.want(busy, "who", "b")
		w.want(busy, "show application_name", "till")
		w.want(idle, "show search_path", "accounts")
		if r := idle.ExecPrepared(t.Context(), "which", nil, nil, nil).Read(); r.Err != nil || string(r.Rows[0][0]) != "b" {
			t.Errorf("the prepared statement: %v", r.Err)
		}
		if got := idle.ParameterStatus("cluster_name"); got != "b" {
			t.Errorf("the client sees cluster_name %s", got)
		}
		if n := w.count("forestall_router_carried_sessions_total", ""); n != 2 {
			t.Errorf("%v sessions migrated", n)
		}
		if d := cmp.Diff([]string{"set search_path accounts", "begin", "who", "commit"}, a.receivedQueries()); d != "" {
			t.Errorf("queries received by a (-want +got)\n%s", d)
		}
		_ = b
	})
}

func TestUnmigratableSessionEndsBetweenTransactions(t *testing.T) {
	for _, c := range []struct{ do, why string }{
		{"hold temporary", "temporary"},
		{"hold listen", "listen"},
		{"hold lock", "lock"},
		{"hold cursor", "cursor"},
		{"hold prepared", "prepared"},
		{"hold role", "role"},
		{"SET app.user TO 7", "setting"},
		{"select set_config('app.user', '7', false)", "setting"},
		{"select /* long */ '" + strings.Repeat("x", maxBody) + "'", "protocol"},
		{"", "credentials"},
	} {
		t.Run(c.why, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newPGFixture(t, func(_ *Config, r *forestall.Route) {
					if c.why == "credentials" {
						r.Listen.PassFile = ""
					}
				})
				w.server("a", 0)
				w.server("b", 100)
				w.weights(1, 100, 0)
				idle, asking, busy := w.client(), w.client(), w.client()
				for _, s := range []*pgconn.PgConn{idle, asking, busy} {
					if _, err := ask(s, c.do); err != nil {
						t.Fatal(err)
					}
				}
				w.want(busy, "begin", "")
				w.weights(1, 0, 0)
				request := w.later(asking, "who")
				w.want(busy, "who", "a")
				if !request.waiting() {
					t.Fatalf("it did not wait: %v", request.err)
				}
				w.weights(2, 0, 100)
				<-request.done
				if code(request.err) != adminShutdown {
					t.Errorf("session with a queued request: %v", request.err)
				}
				if _, err := ask(idle, "who"); code(err) != adminShutdown {
					t.Errorf("idle session: %v", err)
				}
				w.want(busy, "who", "a") // an open transaction continues despite the route change
				w.want(busy, "commit", "")
				synctest.Wait()
				if _, err := ask(busy, "who"); code(err) != adminShutdown {
					t.Errorf("session in a transaction: %v", err)
				}
				if n := w.count("forestall_router_ended_sessions_total", c.why); n != 3 {
					t.Errorf("%v ended for that", n)
				}
			})
		})
	}
}

func TestRolledBackSwitchoverKeepsSessions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newPGFixture(t, nil)
		w.server("a", 0)
		w.weights(1, 100, 0)
		c := w.client()
		w.want(c, "hold temporary", "")
		w.weights(1, 0, 0)
		request := w.later(c, "who")
		time.Sleep(time.Second)
		w.weights(1, 100, 0)
		<-request.done
		if request.err != nil || request.got != "a" {
			t.Fatalf("got %q, %v", request.got, request.err)
		}
		w.want(c, "who", "a")
		if s := w.status("a"); s.Total != 1 || s.Held != 0 {
			t.Errorf("it has another session at a: %+v", s)
		}
	})
}

func TestOpenTransactionEndsOnlyAtDrainDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newPGFixture(t, nil)
		w.server("a", 0)
		w.weights(1, 100, 0)
		c := w.client()
		w.want(c, "begin", "")
		w.weights(1, 0, 0)
		w.version++
		w.route.Version = w.version
		w.route.Endpoints[0].Draining, w.route.Endpoints[0].DrainBy = true, time.Now().Add(10*time.Second)
		w.apply()
		time.Sleep(9 * time.Second)
		w.want(c, "who", "a")
		time.Sleep(time.Second)
		synctest.Wait()
		if _, err := ask(c, "who"); code(err) != adminShutdown {
			t.Errorf("after the drain: %v", err)
		}
		if n := w.count("forestall_router_ended_sessions_total", "drain"); n != 1 {
			t.Errorf("%v ended by the drain", n)
		}
	})
}

func TestSessionQueueHasSizeAndTimeLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newPGFixture(t, func(_ *Config, r *forestall.Route) { r.Listen.HoldMax = 1 })
		w.server("a", 0)
		w.weights(1, 100, 0)
		one, two := w.client(), w.client()
		w.weights(1, 0, 0)
		begin := time.Now()
		first := w.later(one, "who")
		if w.proxy.Status()[0].Waiting != 1 {
			t.Errorf("status %+v", w.proxy.Status())
		}
		if _, err := ask(two, "who"); code(err) != adminShutdown {
			t.Errorf("one too many: %v", err)
		}
		if _, err := w.dial(); code(err) != tooManyConns {
			t.Errorf("a new one too many: %v", err)
		}
		<-first.done
		if code(first.err) != adminShutdown || first.at.Sub(begin) != 2*time.Second {
			t.Errorf("held for %s: %v", first.at.Sub(begin), first.err)
		}
		if _, err := w.dial(); code(err) != cannotConnectNow {
			t.Errorf("a new one: %v", err)
		}
		for _, why := range []string{"hold_full", "hold_time"} {
			if n := w.count("forestall_router_ended_sessions_total", why); n != 1 {
				t.Errorf("%v ended for %s", n, why)
			}
		}
	})
}

func TestFencedPrimaryResponsesAreNotForwarded(t *testing.T) {
	for _, protocol := range []string{forestall.ProtocolTCP, forestall.ProtocolPostgres} {
		t.Run(protocol, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var mu sync.Mutex
				holds := map[uint64]bool{1: true}
				w := newPGFixture(t, func(c *Config, r *forestall.Route) {
					r.Listen.Protocol = protocol
					c.Authority = func(_ forestall.GroupID, epoch uint64) bool {
						mu.Lock()
						defer mu.Unlock()
						return holds[epoch]
					}
				})
				a := w.server("a", 0)
				w.server("b", 100)
				w.weights(1, 100, 0)
				c, waits := w.client(), w.client()
				w.want(c, "who", "a")
				mu.Lock()
				holds[1] = false
				mu.Unlock()
				if got, err := ask(c, "who"); err == nil || code(err) != "cut" && code(err) != adminShutdown {
					t.Errorf("got %q, %v", got, err)
				}
				mu.Lock()
				holds[1] = true
				mu.Unlock()
				a.mu.Lock()
				a.unresponsive = true
				a.mu.Unlock()
				open := w.later(waits, "who")
				mu.Lock()
				holds[1], holds[2] = false, true
				mu.Unlock()
				w.weights(2, 0, 100) // closes the link at once, although its server sends nothing
				if open.waiting() {
					t.Error("a link of the old epoch outlived it")
				}
				w.want(w.client(), "who", "b")
			})
		})
	}
}

func TestRouteUpdateKeepsSessionsWhileEpochIsUnconfirmed(t *testing.T) {
	for _, protocol := range []string{forestall.ProtocolTCP, forestall.ProtocolPostgres} {
		synctest.Test(t, func(t *testing.T) {
			var stalled atomic.Bool
			w := newPGFixture(t, func(c *Config, r *forestall.Route) {
				r.Listen.Protocol = protocol
				c.Authority = func(forestall.GroupID, uint64) bool { return !stalled.Load() }
			})
			w.server("a", 0)
			w.server("b", 100)
			w.weights(1, 100, 0)
			c := w.client()
			w.want(c, "who", "a")
			stalled.Store(true)
			w.weights(1, 100, 0) // a new leader sends the route again
			stalled.Store(false)
			w.want(c, "who", "a")
		})
	}
}

func TestCancelRequestReachesCurrentServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newPGFixture(t, nil)
		a, b := w.server("a", 0), w.server("b", 100)
		w.weights(1, 100, 0)
		c := w.client()
		if err := c.CancelRequest(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.weights(1, 0, 0)
		w.weights(2, 0, 100)
		w.want(c, "who", "b")
		if err := c.CancelRequest(t.Context()); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if fmt.Sprint(a.cancelled, b.cancelled) != "[1] [101]" {
			t.Errorf("a was asked to cancel %v, b %v", a.cancelled, b.cancelled)
		}
	})
}

func TestPostgresSSLRequestIsRefusedOrPassedThrough(t *testing.T) {
	for tls, want := range map[string]string{"": "N", forestall.TLSRefuse: "N", forestall.TLSPass: "S"} {
		synctest.Test(t, func(t *testing.T) {
			w := newPGFixture(t, func(_ *Config, r *forestall.Route) { r.Listen.TLS = tls })
			w.server("a", 0)
			w.weights(1, 100, 0)
			c, err := w.net.Host("client").DialContext(t.Context(), "tcp", "router:5432")
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			c.Write(binary.BigEndian.AppendUint32([]byte{0, 0, 0, 8}, helloSSL))
			got := make([]byte, 1)
			if _, err := c.Read(got); err != nil || string(got) != want {
				t.Errorf("tls %q: %q, %v", tls, got, err)
			}
		})
	}
}

func TestSessionMigrationRetriesOnServerStartupButNotWrongPassword(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newPGFixture(t, nil)
		w.server("a", 0)
		w.weights(1, 100, 0)
		c := w.client()
		w.weights(1, 0, 0)
		request := w.later(c, "who")
		w.weights(2, 0, 100) // nothing listens at b yet
		time.Sleep(time.Second)
		if !request.waiting() {
			t.Fatalf("gave up: %v", request.err)
		}
		w.server("b", 100)
		<-request.done
		if request.err != nil || request.got != "b" {
			t.Errorf("got %q, %v", request.got, request.err)
		}
		if err := os.WriteFile(w.route.Listen.PassFile, []byte("*:*:*:app:changed\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		w.weights(2, 0, 0)
		w.weights(3, 100, 0)
		if _, err := ask(c, "who"); code(err) != adminShutdown {
			t.Errorf("got %v", err)
		}
		if n := w.count("forestall_router_ended_sessions_total", "credentials"); n != 1 {
			t.Errorf("%v ended for that", n)
		}
	})
}
