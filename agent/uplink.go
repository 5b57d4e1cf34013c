package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/duplicate"
	"github.com/forestall/forestall/agent/internal/outbox"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
)

const (
	reportEvery = time.Second
	// silentFor is how long a leader may leave reports unacknowledged before
	// another is looked for: a frozen one does not close its connections.
	silentFor = 3 * time.Second
	// maxUnacknowledged is the number of reports in flight at which only periodic ones are sent.
	maxUnacknowledged = 2
)

// uplink keeps one stream to the leader, wherever it is. It sends what the
// outbox holds each second, and at once what must not wait; it receives the
// assignment and tasks. Losing the stream loses nothing that the outbox keeps.
type uplink struct {
	*links
	every    time.Duration // replaces reportEvery unless it is 0
	host     *hostWatch    // nil if there are no host reports
	hello    func(ctx context.Context) *forestallpb.Hello
	outbox   *outbox.Outbox
	routers  func() []forestall.RouterStatus
	applied  func() uint64 // revision of the assignment in force
	assign   func(*forestallpb.Assignment)
	overlay  func(*forestallpb.Assignment) // from the federation log
	order    func(forestall.Task) error
	known    func(...forestall.TaskID) error // these results need not be sent again
	results  func() []forestall.TaskResult   // results that no leader has acknowledged
	heard    func(*forestallpb.ReportAck)
	security func() (keysVersion uint64, rootWorkloads bool) // optional
	shutdown func(*forestallpb.Report)                       // optional; adds the host's shutdown
	checking func() lease.Confirm                            // called before each report
	log      *slog.Logger
	up       prometheus.Gauge

	term  uint64        // highest that a leader told
	nodes atomic.Uint32 // size of the cluster
}

// spread is the time over which the agents distribute their connection attempts, so that
// together they make about 700 per second while the servers elect a leader.
func (u *uplink) spread() time.Duration {
	return min(time.Duration(u.nodes.Load())*2*time.Millisecond, 3*time.Second)
}

// errElsewhere ends a session by the server's wish.
type errElsewhere struct{ leader string }

func (e errElsewhere) Error() string {
	if e.leader == "" {
		return "this server is not the leader and knows of none"
	}
	return "this server is not the leader; " + e.leader + " is"
}

// hunt selects the server to try next. While there is no leader, all agents search at
// once, so each backs off unless it gets a new hint.
type hunt struct {
	servers []string
	next    int    // of servers
	hinted  bool   // the session was by a hint, not by the list
	stale   string // the last hint followed, or the leader lost: it led nowhere since
	others  int    // asked since then
}

// after takes how the session at address ended, with its server's hint (empty:
// none), and returns whom to ask next, and whether to wait before that: at most
// two are asked between two waits. Servers that point at each other do not keep
// it from asking the others; a hint that led nowhere is tried again once a round,
// because it may be true by now.
func (h *hunt) after(address, hint string, found bool) (to string, wait bool) {
	if found {
		h.hinted, h.stale, h.others = false, address, 0
	}
	h.next = (h.next + 1) % len(h.servers)
	if hint != "" && !h.hinted && (hint != h.stale || h.others >= len(h.servers)) {
		wait = hint == h.stale
		h.hinted, h.stale, h.others = true, hint, 0
		return hint, wait
	}
	h.hinted = false
	h.others++
	return h.servers[h.next], true
}

// Run stays connected to the leader, reconnecting as needed, until ctx is cancelled. It fails
// only with duplicate.ErrDetected.
func (u *uplink) Run(ctx context.Context) error {
	var background sync.WaitGroup
	defer background.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	background.Go(func() { u.Preconnect(ctx, u.servers) })
	h := hunt{servers: u.servers()}
	address, wait, tries := h.servers[0], false, 0
	refused := ""    // the last reason, which is said once
	reached := false // a server since the last pause
	for {
		began := time.Now()
		found, err := u.session(ctx, address)
		if ctx.Err() != nil {
			return nil
		}
		took := time.Since(began)
		switch {
		case errors.Is(err, duplicate.ErrDetected):
			return err
		case found:
			refused = ""
			u.log.Info("lost the connection to the leader; reconnecting", "peer", address, "took", took, "err", err)
		case errors.Is(err, forestall.ErrPermissionDenied) && err.Error() != refused:
			refused = err.Error()
			u.log.Error("the cluster rejected this agent", "peer", address, "err", err)
		default:
			u.log.Debug("connection attempt failed", "peer", address, "err", err)
		}
		if found && took > silentFor { // one that lets go at once is no end of the search
			tries = 0
		}
		reached = reached || found || u.Ready(address)
		h.servers = u.servers()
		if errors.Is(err, forestall.ErrPermissionDenied) { // the certificate may have been replaced since
			u.Drop(address)
		}
		elsewhere, _ := errors.AsType[errElsewhere](err)
		if address, wait = h.after(address, elsewhere.leader, found); !wait {
			continue
		}
		pause := conns.Reconnect.Delay(tries)
		if half := u.spread() / 2; reached {
			pause, reached = max(pause, half+rand.N(half+1)), false
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
		tries++
	}
}

// session is one stream, until it fails. reported tells whether the server took
// a report: it was the leader.
func (u *uplink) session(ctx context.Context, address string) (reported bool, err error) {
	conn, err := u.Get(address)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := u.open(ctx, cancel, conn)
	if err != nil {
		return false, fmt.Errorf("connect to %s: %w", address, err)
	}
	s := &session{uplink: u, address: address, stream: stream, acks: make(chan *forestallpb.ReportAck, 16)}
	g, ctx := errgroup.WithContext(ctx)
	context.AfterFunc(ctx, cancel) // only after the first error is recorded, which may be a redirect
	g.Go(func() error { return s.receive(ctx) })
	g.Go(func() error {
		err := s.send(ctx)
		for err == nil { // the server ended the stream, and receive will return the reason
			select {
			case <-s.acks:
			case <-ctx.Done():
				err = ctx.Err()
			}
		}
		return err
	})
	err = g.Wait()
	u.up.Set(0)
	return s.reported, err
}

// open connects and starts the stream; a server that does not answer in time is
// given up.
func (u *uplink) open(ctx context.Context, cancel context.CancelFunc, conn *grpc.ClientConn) (forestallpb.AgentLink_ConnectClient, error) {
	timer := time.AfterFunc(silentFor, cancel)
	defer timer.Stop()
	stream, err := forestallpb.NewAgentLinkClient(conn).Connect(ctx)
	if err == nil {
		// This disables gRPC's transparent retry, which blocks Send while it waits for a new
		// connection to the same server.
		stream.Context()
	}
	return stream, err
}

type session struct {
	*uplink
	address       string
	stream        forestallpb.AgentLink_ConnectClient
	acks          chan *forestallpb.ReportAck
	held          *forestallpb.Assignment       // older than ours; from receive only
	last          *forestallpb.Assignment       // base of the next delta; from receive only
	reported      bool                          // from send only
	sentHost      *forestall.HostReport         // from send only
	sentForecasts *forestallpb.ForecastReport   // from send only
	checks        [8]atomic.Pointer[epochCheck] // of the latest reports
}

// epochCheck takes the epochs that the leader confirms in response to one report.
type epochCheck struct {
	seq     uint64
	confirm lease.Confirm
}

func (s *session) check(seq uint64) *atomic.Pointer[epochCheck] {
	return &s.checks[seq%uint64(len(s.checks))]
}

// send says hello, then reports.
func (s *session) send(ctx context.Context) error {
	if err := s.stream.Send(&forestallpb.ConnectRequest{Item: &forestallpb.ConnectRequest_Hello{Hello: s.hello(ctx)}}); err != nil {
		return s.why(err)
	}
	for _, r := range s.results() {
		s.outbox.AddTask(r)
	}
	s.outbox.BeginSession()
	ticks := time.NewTicker(cmp.Or(s.every, reportEvery))
	defer ticks.Stop()
	var seq, acked uint64
	heard := time.Now()
	for {
		// Extra reports wait for the leader to catch up, and are merged meanwhile.
		kick := s.outbox.Urgent()
		if seq >= acked+maxUnacknowledged {
			kick = nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case ack := <-s.acks:
			s.prefer(s.address)
			s.nodes.Store(ack.GetNodes())
			heard, acked = time.Now(), ack.GetSeq()
			if !s.reported {
				s.reported = true
				s.up.Set(1)
				s.log.Info("reporting to the leader")
			}
			if ids := s.outbox.Ack(acked); len(ids) > 0 {
				if err := s.known(ids...); err != nil {
					s.log.Warn("cannot record acknowledged task results; they will be sent again", "err", err)
				}
			}
			continue
		case <-kick:
		case <-ticks.C:
		}
		if seq > acked && time.Since(heard) > silentFor+s.spread() {
			return fmt.Errorf("report %d was not acknowledged within %v", acked+1, time.Since(heard).Round(time.Millisecond))
		}
		if seq == acked {
			heard = time.Now() // nothing was owed
		}
		for more := true; more; {
			seq++
			p := s.outbox.Take(seq)
			if err := s.report(seq, p); err != nil {
				return s.why(err)
			}
			more = p.More
		}
	}
}

func (s *session) report(seq uint64, p outbox.Batch) error {
	for _, r := range p.Tasks {
		if err := s.stream.Send(&forestallpb.ConnectRequest{Item: &forestallpb.ConnectRequest_Task{Task: convert.TaskUpdate(r)}}); err != nil {
			return err
		}
	}
	r := &forestallpb.Report{Seq: seq, At: convert.Time(time.Now().UTC()), Assignment: s.applied(), Dropped: p.Dropped}
	if s.host != nil && s.host.report.Load() != s.sentHost {
		s.sentHost = s.host.report.Load()
		r.Host = convert.HostReport(*s.sentHost)
	}
	if s.host != nil && s.host.forecasts.message.Load() != s.sentForecasts {
		s.sentForecasts = s.host.forecasts.message.Load()
		r.Forecasts = s.sentForecasts
	}
	if s.security != nil {
		r.KeysVersion, r.RootWorkloads = s.security()
	}
	if s.shutdown != nil {
		s.shutdown(r)
	}
	for _, e := range p.Evidence {
		r.Evidence = append(r.Evidence, convert.Evidence(e))
	}
	for _, o := range p.Observed {
		r.Observed = append(r.Observed, convert.Observed(o))
	}
	for _, st := range s.routers() {
		r.Routers = append(r.Routers, convert.RouterStatus(st))
	}
	s.check(seq).Store(&epochCheck{seq, s.checking()})
	return s.stream.Send(&forestallpb.ConnectRequest{Item: &forestallpb.ConnectRequest_Report{Report: r}})
}

// why finds out what ended the stream: gRPC tells the sender only that it did.
func (s *session) why(err error) error {
	if errors.Is(err, io.EOF) {
		return nil // receive has the reason
	}
	return convert.FromError(err)
}

func (s *session) receive(ctx context.Context) error {
	for {
		m, err := s.stream.Recv()
		if err != nil {
			if len(s.stream.Trailer().Get(convert.DuplicateTrailer)) > 0 {
				return duplicate.ErrDetected
			}
			return convert.FromError(err)
		}
		switch m := m.GetItem().(type) {
		case *forestallpb.ConnectResponse_Ack:
			if s.held != nil && m.Ack.GetTerm() >= s.term {
				s.assign(s.held)
				s.held = nil
			}
			s.term = max(s.term, m.Ack.GetTerm())
			s.heard(m.Ack)
			select {
			case s.acks <- m.Ack:
			case <-ctx.Done():
				return ctx.Err()
			}
		case *forestallpb.ConnectResponse_Assignment:
			m.Assignment = assignment.ExpandDelta(m.Assignment, s.last)
			s.last = m.Assignment
			// A leader that was deposed and does not know it yet may send an older
			// one. It is taken only from who acknowledges in the newest term: after
			// a restore of the cluster revisions may well be lower.
			s.held = nil
			if m.Assignment.GetRevision() < s.applied() {
				s.held = m.Assignment
				continue
			}
			s.assign(m.Assignment)
		case *forestallpb.ConnectResponse_ValidEpochs:
			if c := s.check(m.ValidEpochs.GetSeq()).Load(); c != nil && c.seq == m.ValidEpochs.GetSeq() {
				for _, e := range m.ValidEpochs.GetEpochs() {
					c.confirm(forestall.GroupID(e.GetGroup()), e.GetEpoch(), e.GetTtl().AsDuration())
				}
			}
		case *forestallpb.ConnectResponse_CrossSite:
			s.overlay(m.CrossSite)
		case *forestallpb.ConnectResponse_Task:
			t := convert.FromTask(m.Task)
			if err := s.order(t); err != nil { // such as a full queue: the server asks again
				s.outbox.AddTask(forestall.TaskResult{ID: t.ID, Message: err.Error()})
			}
		case *forestallpb.ConnectResponse_Redirect:
			return errElsewhere{m.Redirect.GetAddress()}
		}
	}
}
