package proxy

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
)

// helloWithin is how long a client may take for its first message, as
// PostgreSQL's authentication_timeout.
const helloWithin = time.Minute

// ended is why a session was ended by us, by the reason in the metric, and what
// its client is told. docs/adr/0042 says what can be carried over.
var ended = map[string]string{
	"credentials": "the session cannot be migrated, because listen.pass_file is not set or has no valid password for this user",
	"prepared":    "the session has prepared statements that cannot be migrated",
	"temporary":   "the session has temporary tables, which cannot be migrated",
	"listen":      "the session uses LISTEN, which cannot be migrated",
	"lock":        "the session holds advisory locks, which cannot be migrated",
	"cursor":      "the session has a cursor WITH HOLD, which cannot be migrated",
	"setting":     "the session may have settings that cannot be migrated",
	"role":        "the session has changed its role and cannot be migrated",
	"protocol":    "the session used unsupported or oversized protocol messages and cannot be migrated",
	"unknown":     "the session's state could not be read from the previous server",
	"restore":     "the new server rejected the session's settings or prepared statements",
	"drain":       "a transaction was still open at the drain deadline",
	"fenced":      "the server is no longer the primary",
	"failed":      "the server has failed or was replaced",
	"hold_time":   "no server became available within listen.hold_for",
	"hold_full":   "too many clients are waiting for a server (listen.hold_max)",
	"shutdown":    "the router is stopping",
}

// session is one client that speaks PostgreSQL's protocol, and the server that
// answers it now. Two goroutines carry its bytes: run what the client says,
// answer what one server says.
type session struct {
	rt     *route
	client net.Conn
	hello  hello
	news   chan struct{} // holds one: the server has answered us, or is gone

	mu     sync.Mutex // guards what follows; never held across I/O
	talk   talk
	server *server
	ahead  *ahead            // a login where the work is to go; nil: none
	key    []byte            // for cancelling, as the client knows it
	parked bool              // at a boundary: the client's messages wait, the server's answers are ours
	why    string            // why the session ends, of ended; empty: it does not, or by itself
	over   bool              // it ends
	split  bool              // the client has half a message: there is no telling it anything
	shown  map[string]string // the server's parameters, as the client knows them
}

// server is one link of a session, and what we asked at the other end.
type server struct {
	*link
	key         []byte        // for cancelling, as this server gave it
	done        chan struct{} // closed when nobody reads the link any more
	asked, gone bool          // our question was sent; the link is closed. guarded by session.mu
	look        look          // what it answered; guarded by session.mu
}

// converse carries one client of a route with protocol postgres.
func (rt *route) converse(ctx context.Context, raw net.Conn) {
	spec := rt.spec().Listen
	stop := context.AfterFunc(ctx, func() { raw.SetReadDeadline(time.Now()) }) //nolint:errcheck // closed already
	raw.SetReadDeadline(time.Now().Add(helloWithin))                           //nolint:errcheck // as above
	client, h, err := rt.welcome(raw, spec.TLS)
	stop()
	switch {
	case err != nil:
		if errors.Is(err, errProtocol) {
			rt.p.refused.WithLabelValues(string(rt.group), "protocol").Inc()
		} else if h.wantedTLS && ctx.Err() == nil {
			rt.warnTLS()
		}
		client.Close() //nolint:errcheck // closing is all that is wanted
		return
	case client.SetReadDeadline(time.Time{}) != nil:
		client.Close() //nolint:errcheck // as above
		return
	case h.sealed:
		rt.carry(ctx, client, h.raw)
		return
	case h.cancel != nil:
		rt.cancel(ctx, h)
		client.Close() //nolint:errcheck // a cancel request has no answer
		return
	}
	s := &session{rt: rt, client: client, hello: h, news: make(chan struct{}, 1), talk: newTalk(), shown: map[string]string{}}
	for name, value := range h.params {
		if name == "replication" && value != "false" || strings.HasPrefix(name, "_pq_.") {
			s.talk.hide("protocol")
		}
	}
	l, reason := rt.connect(ctx, client)
	if l == nil && reason == "" {
		client.Close() //nolint:errcheck // closing is all that is wanted
		return
	}
	if l == nil {
		rt.p.refused.WithLabelValues(string(rt.group), reason).Inc()
		code, what := cannotConnectNow, fmt.Sprintf("no server of group %s is accepting connections", rt.group)
		if reason == "hold_full" {
			code, what = tooManyConns, "too many clients are waiting for a server of group "+string(rt.group)
		}
		s.part(ctx, fatal(code, what))
		return
	}
	s.server = s.attach(l)
	if _, err := l.Write(h.raw); err != nil || !rt.join(ctx, l) || s.bridgeLogin(ctx, l) != nil {
		rt.leave(l)
		l.Close()      //nolint:errcheck // closing is all that is wanted
		client.Close() //nolint:errcheck // as above
		return
	}
	rt.enter(s)
	go s.answer(s.server)
	s.run(ctx)
	rt.forget(s)
	s.leaveAhead(nil)
	s.server.Close() //nolint:errcheck // closing is all that is wanted
	<-s.server.done
	s.end(ctx)
}

// warnTLS records that a login failed after the router had declined TLS. It logs
// once for each version of the route.
func (rt *route) warnTLS() {
	rt.p.refused.WithLabelValues(string(rt.group), "tls").Inc()
	if v := rt.spec().Version; rt.warnedTLS.Swap(v) != v {
		rt.p.cfg.Log.Warn("a PostgreSQL login failed after the router declined TLS; if clients or pg_hba.conf require TLS, set listen.tls to pass or terminate", "group", rt.group)
	}
}

func (s *session) attach(l *link) *server {
	b := &server{link: l, done: make(chan struct{})}
	if l.drop == nil { // else it knows of the session already, and may be called
		l.drop = func(why string) { s.drop(b, why) }
	}
	return b
}

// end tells the client why, when it was we who ended the session.
func (s *session) end(ctx context.Context) {
	s.mu.Lock()
	why, split := s.why, s.split
	s.mu.Unlock()
	if why == "" && !split {
		s.part(ctx, nil)
		return
	}
	if why != "" {
		s.rt.p.ended.WithLabelValues(string(s.rt.group), why).Inc()
	}
	if split { // half an answer must not look like a whole one
		reset(s.client)
		return
	}
	s.part(ctx, fatal(adminShutdown, "connection closed by the Forestall router: "+ended[why]))
}

// part says the last words and lets the client read them before it is cut off:
// closing with unread requests would be a reset, which overtakes them.
func (s *session) part(ctx context.Context, last []byte) {
	defer s.client.Close() //nolint:errcheck // closing is all that is wanted
	if ctx.Err() != nil && last == nil {
		return
	}
	s.client.SetDeadline(time.Now().Add(lateAnswer)) //nolint:errcheck // closed already
	if _, err := s.client.Write(last); err != nil || ctx.Err() != nil {
		return
	}
	stop := context.AfterFunc(ctx, func() { s.client.SetDeadline(time.Now()) }) //nolint:errcheck // as above
	defer stop()
	finish(s.client)
	io.Copy(io.Discard, s.client) //nolint:errcheck // nobody would hear of it
}

// run passes on what the client says until either side ends.
func (s *session) run(ctx context.Context) {
	f := framer{keep: askedKeep}
	buf := make([]byte, 16<<10)
	for {
		n, err := s.client.Read(buf)
		for i := 0; i < n; {
			if !f.inside() && buf[i] != 'X' && !s.pass(ctx) {
				return
			}
			k, m, whole, bad := f.next(buf[i:n])
			if i += k; bad != nil {
				return
			}
			if whole {
				s.mu.Lock()
				s.talk.asked(m)
				s.mu.Unlock()
			}
		}
		if n > 0 {
			b := s.now()
			if _, err := b.Write(buf[:n]); err != nil {
				b.SetReadDeadline(time.Now().Add(lateAnswer)) //nolint:errcheck // closed: answer sees it at once
				<-b.done
				return
			}
			b.e.bytes.Add(uint64(n))
		}
		if err != nil {
			return
		}
	}
}

func (s *session) now() *server {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.server
}

// pass lets the client's next message through, if need be after the session was
// held, and moved to another server. False: the session ends.
func (s *session) pass(ctx context.Context) bool {
	s.mu.Lock()
	free := !s.over && (s.server.e.takes.Load() && !s.parked || !s.talk.boundary())
	s.talk.inside = s.talk.inside || free
	over := s.over
	s.mu.Unlock()
	if free || over {
		return free
	}
	s.park()
	hctx, done, reason := s.rt.queue(ctx)
	if reason != "" {
		s.stop("hold_full")
		return false
	}
	defer done()
	for {
		changed := s.rt.waker()
		switch a, step := s.next(hctx); step {
		case goOn:
			return true
		case giveUp:
			return false
		case moveTo:
			why, again := s.move(hctx, a)
			if why == "" {
				return true
			}
			if !again {
				s.stop(why)
				return false
			}
		}
		var poll <-chan time.Time
		if s.rt.offers() {
			poll = time.After(firstPoll)
		}
		select {
		case <-changed:
		case <-s.news:
		case <-poll:
		case <-hctx.Done():
			if ctx.Err() != nil {
				s.stop("shutdown")
			}
			s.stop("hold_time")
			return false
		}
	}
}

// step is what a held session does.
type step int

const (
	waitOn step = iota
	goOn        // with the server that it has
	moveTo      // the login that comes with it
	giveUp
)

// next says what to do with the request that the client has made.
func (s *session) next(ctx context.Context) (*ahead, step) {
	s.mu.Lock()
	b := s.server
	switch {
	case s.over:
		s.mu.Unlock()
		return nil, giveUp
	case b.asked && !b.look.whole && !b.gone: // the answer comes before anything else
		s.mu.Unlock()
		return nil, waitOn
	case b.e.takes.Load() && !b.gone && s.rt.stands(b.epoch):
		s.resume()
		s.talk.inside = true
		s.mu.Unlock()
		return nil, goOn
	}
	why := s.bound()
	s.mu.Unlock()
	switch {
	case !s.rt.offers():
		return nil, waitOn
	case why != "":
		s.stop(why)
		return nil, giveUp
	}
	if a := s.takeAhead(); a != nil {
		return a, moveTo
	}
	if l := s.rt.attempt(ctx, s.client, nil); l != nil {
		return &ahead{link: l}, moveTo
	}
	return nil, waitOn
}

// park stops a session that is at a boundary while its server takes no work,
// and asks the server what the session holds, as long as there is one to ask.
// Parked, the client owes nothing and is owed nothing.
func (s *session) park() {
	s.mu.Lock()
	b := s.server
	ask := false
	if s.talk.boundary() && !s.over && !b.e.takes.Load() {
		s.parked = true
		if !b.asked && !b.gone && s.talk.hides == "" && s.rt.spec().Listen.PassFile != "" {
			b.asked, ask = true, true
		}
		b.held.Store(!b.asked || b.look.whole)
	}
	s.mu.Unlock()
	if !ask {
		return
	}
	b.SetWriteDeadline(time.Now().Add(lateAnswer)) //nolint:errcheck // closed: the next line sees it
	if _, err := b.Write(question); err != nil {
		b.Close() //nolint:errcheck // answer sees it, and says that it is gone
	}
	b.SetWriteDeadline(time.Time{}) //nolint:errcheck // as above
}

// resume ends the parking; s.mu is held. What the server said of the session is
// old from now on.
func (s *session) resume() {
	s.parked = false
	s.server.held.Store(false)
	s.server.asked, s.server.look = false, look{}
}

// bound says what binds the session to the server that it has; empty: nothing.
// s.mu is held.
func (s *session) bound() string {
	b := s.server
	switch {
	case s.talk.hides != "":
		return s.talk.hides
	case s.rt.spec().Listen.PassFile == "":
		return "credentials"
	case !b.asked || !b.look.whole:
		return "unknown"
	}
	return b.look.binds(s.hello.params["user"], s.talk.named())
}

// settle makes a session that nobody asks anything of fit the route: it is
// parked, goes on, or ends at once if it is bound to a server that work has
// left. One that can be carried over is, with its client's next request.
func (s *session) settle() {
	s.park()
	offers := s.rt.offers()
	s.mu.Lock()
	b, why := s.server, ""
	switch {
	case !s.parked || s.over || b.asked && !b.look.whole && !b.gone:
	case b.e.takes.Load() && !b.gone:
		s.resume()
	case b.gone || offers:
		why = s.bound()
	}
	s.mu.Unlock()
	if why != "" {
		s.stop(why)
	}
}

// settle makes every session fit the route, and has those that can be carried over
// log in where the work is to go next.
func (rt *route) settle(ctx context.Context) {
	next := rt.next()
	for _, s := range rt.sessions() {
		s.settle()
		s.leaveAhead(rt.has)
		if next != nil && rt.spec().Listen.PassFile != "" {
			s.goAhead(ctx, next)
		}
	}
}

// drop is what a link does whose time is over. A session that can be carried
// over outlives it.
func (s *session) drop(b *server, why string) {
	s.mu.Lock()
	stays := s.parked && why != "shutdown" && s.bound() == "" || s.server != b
	s.mu.Unlock()
	if !stays {
		s.stop(why)
	}
	b.Close() //nolint:errcheck // answer sees it
}

// stop ends the session for one of the reasons in ended.
func (s *session) stop(why string) {
	s.mu.Lock()
	first := !s.over
	if first {
		s.over, s.why = true, why
	}
	b := s.server
	s.mu.Unlock()
	if first {
		// What the server has answered is still passed on: it may be a commit.
		s.client.SetWriteDeadline(time.Now().Add(lateAnswer)) //nolint:errcheck // closed: so much the better
		s.client.SetReadDeadline(time.Now())                  //nolint:errcheck // as above
		b.Close()                                             //nolint:errcheck // as above
		s.tell()
	}
}

// tell wakes a held request.
func (s *session) tell() {
	select {
	case s.news <- struct{}{}:
	default:
	}
}

// answer passes on what b says until it ends, and keeps for us what is ours.
func (s *session) answer(b *server) {
	defer close(b.done)
	defer s.rt.leave(b.link)
	defer b.Close() //nolint:errcheck // closing is all that is wanted
	f := framer{}
	buf := make([]byte, 16<<10)
	silent, any := false, false
	for {
		n, err := b.Read(buf)
		if n > 0 {
			any = true
			b.e.bytes.Add(uint64(n))
			out, bad := s.sort(b, &f, &silent, buf[:n])
			if !s.say(b, out, f.inside() && !silent) || bad != nil {
				s.lost(b, false)
				return
			}
		}
		if err != nil {
			if !any && errors.Is(err, io.EOF) {
				b.e.failed.Add(1)
			}
			s.lost(b, f.inside() && !silent)
			return
		}
	}
}

// say gives the client a part of an answer, if the server may still answer.
func (s *session) say(b *server, out []byte, split bool) bool {
	if len(out) == 0 {
		return true
	}
	if !s.rt.stands(b.epoch) {
		s.stop("fenced")
		return false
	}
	s.mu.Lock()
	s.split = true // until it is written
	s.mu.Unlock()
	if _, err := s.client.Write(out); err != nil {
		return false
	}
	s.mu.Lock()
	s.split = split
	s.mu.Unlock()
	return true
}

// sort takes what b says: it returns what is the client's. silent says that the
// message it is in is not.
func (s *session) sort(b *server, f *framer, silent *bool, in []byte) (out []byte, err error) {
	from := 0
	for i := 0; i < len(in); {
		if !f.inside() {
			was := *silent
			*silent = s.ours(in[i])
			f.keep = heardKeep
			if *silent {
				f.keep = lookKeep
			}
			switch {
			case *silent && !was:
				out = append(out, in[from:i]...)
			case !*silent && was:
				from = i
			}
		}
		n, m, whole, bad := f.next(in[i:])
		if i += n; bad != nil {
			return out, bad
		}
		switch {
		case whole && *silent:
			s.learn(b, m)
		case whole:
			s.hear(b, m)
		}
	}
	if !*silent {
		if from == 0 && len(out) == 0 {
			return in, nil
		}
		out = append(out, in[from:]...)
	}
	return out, nil
}

// ours reports whether a message that begins now answers us and not the client,
// which is owed nothing while the session is parked. What the server says
// unasked (notices, notifications, parameters) is always the client's.
func (s *session) ours(kind byte) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.parked && kind != 'N' && kind != 'A' && kind != 'S'
}

// heardKeep are the bodies that hear looks at.
const heardKeep = answeredKeep + "EKS"

// hear takes a message that is the client's.
func (s *session) hear(b *server, m message) {
	s.mu.Lock()
	s.talk.answered(m)
	boundary := s.talk.boundary()
	switch m.kind {
	case 'K':
		b.key = slices.Clone(m.body)
		s.key = b.key
	case 'Z':
		b.turn.end(true) // the first one ends the login
	case 'S':
		if name, rest, ok := cutText(m.body); ok {
			value, _, _ := cutText(rest)
			s.shown[string(name)] = string(value)
		}
	}
	s.mu.Unlock()
	if m.kind == 'E' && s.hello.wantedTLS && bytes.Contains(m.body, []byte("pg_hba.conf")) && errorFields(m.body)['C'] == "28000" {
		s.rt.warnTLS()
	}
	if boundary && !b.e.takes.Load() {
		s.settle()
	}
}

// learn takes a message that is ours.
func (s *session) learn(b *server, m message) {
	s.mu.Lock()
	b.look.take(m)
	whole := b.look.whole
	b.held.Store(whole)
	s.mu.Unlock()
	if whole {
		s.settle()
		s.tell()
	}
}

// lost notes that b is gone. A parked session may go on with another server;
// one that is not ends as its server ended it.
func (s *session) lost(b *server, split bool) {
	s.mu.Lock()
	b.gone = true
	parked := s.parked
	s.split = s.split || split
	if !parked {
		s.over = true
	}
	s.mu.Unlock()
	if !parked {
		s.client.SetReadDeadline(time.Now()) //nolint:errcheck // wakes run; closed: so much the better
		return
	}
	s.settle()
	s.tell()
}

// sessions are those of the route.
func (rt *route) sessions() []*session {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return slices.Collect(maps.Keys(rt.talks))
}

func (rt *route) enter(s *session) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	rt.talks[s] = struct{}{}
}

func (rt *route) forget(s *session) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	delete(rt.talks, s)
}

// cancel passes a request to cancel on to the server of the session that it
// means, with the key that this server knows. A session of another router is
// the business of whichever server would get a new connection: a wrong key does
// nothing there.
func (rt *route) cancel(ctx context.Context, h hello) {
	raw := h.raw
	var to net.Conn
	for _, s := range rt.sessions() {
		s.mu.Lock()
		meant, b := len(s.key) > 0 && bytes.Equal(s.key, h.cancel), s.server
		key := b.key
		s.mu.Unlock()
		if meant {
			raw = append(binary.BigEndian.AppendUint32(nil, uint32(8+len(key))), h.raw[4:8]...)
			raw = append(raw, key...)
			dctx, done := context.WithTimeout(ctx, rt.p.cfg.DialTimeout)
			defer done()
			to, _ = rt.dialBackend(dctx, b.address) //nolint:errcheck // nil then: who cancels is never told
			break
		}
	}
	if to == nil {
		actx, done := context.WithTimeout(ctx, rt.p.cfg.DialTimeout)
		l := rt.attempt(actx, nil, nil)
		done()
		if l == nil {
			return
		}
		to = l.Conn
	}
	defer to.Close()                                     //nolint:errcheck // closing is all that is wanted
	to.SetDeadline(time.Now().Add(rt.p.cfg.DialTimeout)) //nolint:errcheck // closed: the next line sees it
	if _, err := to.Write(raw); err == nil {
		io.Copy(io.Discard, to) //nolint:errcheck // the server closes when it has done it
	}
}
