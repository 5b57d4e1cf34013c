package agent

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/outbox"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
)

// cluster is a few servers of which one leads: a fake that works.
type cluster struct {
	mu      sync.Mutex // guards all below
	leader  string
	hint    bool              // followers tell who leads
	hints   map[string]string // what a follower says instead
	mute    bool              // the leader takes reports and acknowledges none
	term    uint64
	streams map[*stream]bool
	epoch   uint64         // of every group: leases are granted for it
	renewed map[string]int // requests for leases, by resource
	got     struct {
		hellos, reports int
		hard            []forestall.ResourceID
		tasks           []string // results, done ones
		dropped         uint64
		observed        map[string]*forestallpb.Observed // newest, by resource
		signals         map[string]map[string]int        // pieces of evidence, by resource and signal
		open            int                              // sessions at work, by the newest report
		route           uint64                           // the newest version in force
	}
	greet   []*forestallpb.ConnectResponse // sent to whoever says hello
	servers map[string]*bufconn.Listener
}

type stream struct {
	s      forestallpb.AgentLink_ConnectServer
	server string
	end    chan struct{}
}

type link struct {
	forestallpb.UnimplementedAgentLinkServer
	c    *cluster
	name string
}

func newCluster(t *testing.T, names ...string) *cluster {
	return serveCluster(t, func(*grpc.Server) {}, nil, names...)
}

func serveCluster(t *testing.T, register func(*grpc.Server), options []grpc.ServerOption, names ...string) *cluster {
	c := &cluster{leader: names[0], term: 1, servers: map[string]*bufconn.Listener{}, streams: map[*stream]bool{}, renewed: map[string]int{}}
	c.got.observed, c.got.signals = map[string]*forestallpb.Observed{}, map[string]map[string]int{}
	for _, name := range names {
		l := bufconn.Listen(64 << 10)
		c.servers[name] = l
		s := grpc.NewServer(options...)
		forestallpb.RegisterAgentLinkServer(s, &link{c: c, name: name})
		register(s)
		var wg sync.WaitGroup
		wg.Go(func() { s.Serve(l) })
		t.Cleanup(func() { s.Stop(); wg.Wait() })
	}
	return c
}

func (l *link) Connect(s forestallpb.AgentLink_ConnectServer) error {
	c := l.c
	if m, err := s.Recv(); err != nil || m.GetHello() == nil {
		return status.Error(codes.InvalidArgument, "hello comes first")
	}
	c.mu.Lock()
	if c.leader != l.name {
		hint := ""
		if c.hint {
			hint = c.leader
		}
		if h := c.hints[l.name]; h != "" {
			hint = h
		}
		c.mu.Unlock()
		if hint != "" {
			return s.Send(&forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_Redirect{Redirect: &forestallpb.Redirect{Address: hint}}})
		}
		return status.Error(codes.Unavailable, "not the leader")
	}
	me := &stream{s: s, server: l.name, end: make(chan struct{})}
	c.got.hellos++
	c.streams[me] = true
	greet := c.greet
	c.mu.Unlock()
	for _, m := range greet {
		if err := s.Send(m); err != nil {
			return err
		}
	}
	received := make(chan error, 1)
	go func() { received <- l.receive(me) }()
	select {
	case err := <-received:
		return err
	case <-me.end:
		return status.Error(codes.Unavailable, "leadership lost")
	}
}

// Renew grants what a test lets it grant, at the leader only.
func (l *link) Renew(_ context.Context, r *forestallpb.RenewRequest) (*forestallpb.RenewResponse, error) {
	c := l.c
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leader != l.name {
		return nil, convert.Status(forestall.ErrNotLeader).Err()
	}
	c.renewed[r.GetResource()]++
	return &forestallpb.RenewResponse{Granted: r.GetEpoch() == c.epoch, Ttl: durationpb.New(4 * time.Second)}, nil
}

func (l *link) receive(me *stream) error {
	c := l.c
	for {
		m, err := me.s.Recv()
		if err != nil {
			return err
		}
		c.mu.Lock()
		if c.leader != l.name {
			c.mu.Unlock()
			return nil
		}
		if u := m.GetTask(); u.GetDone() {
			c.got.tasks = append(c.got.tasks, u.GetId())
		}
		r := m.GetReport()
		mute, term := c.mute, c.term
		if r != nil {
			c.got.reports++
			c.got.dropped, c.got.open = r.GetDropped(), 0
			for _, st := range r.GetRouters() {
				c.got.route = st.GetVersion()
				for _, e := range st.GetEndpoints() {
					c.got.open += int(e.GetOpen())
				}
			}
			for _, v := range r.GetObserved() {
				c.got.observed[v.GetResource()] = v
			}
			for _, e := range r.GetEvidence() {
				if c.got.signals[e.GetResource()] == nil {
					c.got.signals[e.GetResource()] = map[string]int{}
				}
				c.got.signals[e.GetResource()][e.GetSignal()]++
				if e.GetHard() {
					c.got.hard = append(c.got.hard, forestall.ResourceID(e.GetResource()))
				}
			}
		}
		c.mu.Unlock()
		if r == nil || mute {
			continue
		}
		if err := me.s.Send(&forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_Ack{Ack: &forestallpb.ReportAck{Seq: r.GetSeq(), Term: term}}}); err != nil {
			return err
		}
	}
}

// lead makes name the leader; the streams of the one before end.
func (c *cluster) lead(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leader = name
	c.term++
	for s := range c.streams {
		close(s.end)
	}
	c.streams = map[*stream]bool{}
}

func (c *cluster) do(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// fixture is an uplink with its callers' ends in hand.
type fixture struct {
	*uplink
	mu       sync.Mutex // guards all below
	dials    int
	streams  int
	revision uint64
	ordered  []forestall.TaskID
	told     []forestall.TaskID
	refuse   error
}

// start runs an uplink to c until the bubble ends.
func start(t *testing.T, c *cluster, servers ...string) *fixture {
	f := &fixture{}
	l := &links{servers: func() []string { return servers }}
	l.Pool = conns.Pool[string]{
		Dial: func(address string) (*grpc.ClientConn, error) {
			return grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()),
				grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
					f.mu.Lock()
					f.dials++
					f.mu.Unlock()
					l := c.servers[address]
					if l == nil {
						return nil, fmt.Errorf("dial %s: refused", address)
					}
					return l.DialContext(ctx)
				}))
		},
	}
	t.Cleanup(l.Close)
	f.uplink = &uplink{
		links:    l,
		checking: func() lease.Confirm { return nil },
		hello: func(context.Context) *forestallpb.Hello {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.streams++
			return &forestallpb.Hello{Node: "east-1"}
		},
		outbox:  outbox.New(nil),
		routers: func() []forestall.RouterStatus { return nil },
		heard:   func(*forestallpb.ReportAck) {},
		applied: func() uint64 { f.mu.Lock(); defer f.mu.Unlock(); return f.revision },
		assign: func(a *forestallpb.Assignment) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.revision = a.GetRevision()
		},
		order: func(task forestall.Task) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.ordered = append(f.ordered, task.ID)
			return f.refuse
		},
		known: func(ids ...forestall.TaskID) error {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.told = append(f.told, ids...)
			return nil
		},
		results: func() []forestall.TaskResult { return nil },
		log:     slog.New(slog.NewTextHandler(io.Discard, nil)),
		up:      prometheus.NewGauge(prometheus.GaugeOpts{Name: "up"}),
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); f.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	return f
}

func TestALeaderChangeLosesNoHardEvidenceAndNoTaskResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "s1", "s2", "s3")
		f := start(t, c, "s1", "s2", "s3")
		time.Sleep(1500 * time.Millisecond)
		c.do(func() { c.mute = true }) // s1 takes what comes and dies before it could act on it
		f.outbox.AddEvidence(hard("db-1"))
		f.outbox.AddTask(forestall.TaskResult{ID: "t1", Done: true})
		time.Sleep(100 * time.Millisecond)
		c.do(func() {
			if !slices.Contains(c.got.hard, "db-1") || !slices.Contains(c.got.tasks, "t1") {
				t.Fatalf("not sent at once: %+v", c.got)
			}
			c.got.hard, c.got.tasks = nil, nil
		})
		c.lead("s3")
		f.outbox.AddEvidence(hard("db-2")) // while there is no session
		f.outbox.AddTask(forestall.TaskResult{ID: "t2", Done: true})
		c.do(func() { c.mute = false })
		time.Sleep(1500 * time.Millisecond)
		c.do(func() {
			if !slices.Equal(c.got.hard, []forestall.ResourceID{"db-1", "db-2"}) || !slices.Equal(c.got.tasks, []string{"t1", "t2"}) {
				t.Errorf("the next leader got %+v", c.got)
			}
			c.got.hard, c.got.tasks = nil, nil
		})
		f.mu.Lock()
		if !slices.Equal(f.told, []forestall.TaskID{"t1", "t2"}) {
			t.Errorf("the runner was told of %v", f.told)
		}
		f.mu.Unlock()
		c.lead("s2")
		time.Sleep(1500 * time.Millisecond)
		c.do(func() {
			if c.got.hellos != 3 || len(c.got.hard)+len(c.got.tasks) != 0 {
				t.Errorf("what was acknowledged came again: %+v", c.got)
			}
		})
	})
}

func TestAFrozenLeaderIsLeftAfterThreeSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "s1", "s2")
		start(t, c, "s1", "s2")
		time.Sleep(2500 * time.Millisecond)
		c.do(func() { c.mute = true }) // it neither answers nor closes
		time.Sleep(time.Second)
		c.do(func() { c.leader, c.mute, c.got.reports = "s2", false, 0 })
		time.Sleep(silentFor + reportEvery)
		c.do(func() {
			if c.got.hellos != 2 || c.got.reports == 0 {
				t.Errorf("%+v", c.got)
			}
		})
	})
}

func TestAHintIsFollowedButDoesNotTrapTheAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "s1", "s2", "s3")
		c.hint = true
		start(t, c, "s3")
		time.Sleep(50 * time.Millisecond)
		c.do(func() {
			if c.got.hellos != 1 {
				t.Errorf("s3 pointed at s1, but %+v", c.got)
			}
		})
		c.lead("nowhere") // all point at a server that is gone
		time.Sleep(5 * time.Second)
		c.lead("s2")
		c.do(func() { c.hint = false; c.got.hellos = 0 })
		time.Sleep(3 * time.Second)
		c.do(func() {
			if c.got.hellos != 0 {
				t.Errorf("an agent that knows s3 alone found s2 without a hint: %+v", c.got)
			}
			c.hint = true
		})
		time.Sleep(3 * time.Second)
		c.do(func() {
			if c.got.hellos != 1 {
				t.Errorf("%+v", c.got)
			}
		})
	})
}

func TestServersThatAreAllAwayAreTriedAtABoundedPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "s1", "s2", "s3")
		c.lead("nobody")
		f := start(t, c, "s1", "s2", "s3")
		for range 600 {
			f.outbox.AddEvidence(hard("db-1"), soft("db-1", "x", 1))
			time.Sleep(100 * time.Millisecond)
		}
		c.lead("s2")
		time.Sleep(3 * time.Second)
		c.do(func() {
			if c.got.hellos != 1 || !slices.Equal(c.got.hard, []forestall.ResourceID{"db-1"}) || c.got.dropped != 0 {
				t.Errorf("after a minute without servers: %+v", c.got)
			}
		})
	})
}

func TestWithoutALeaderAnAgentDialsAtABoundedPaceWhateverTheServersHint(t *testing.T) {
	for name, hint := range map[string]map[string]string{
		"no hints":               {},
		"at one that is gone":    {"s1": "gone", "s2": "gone", "s3": "gone"},
		"at each other":          {"s1": "s2", "s2": "s1", "s3": "s1"},
		"each at the next":       {"s1": "s2", "s2": "s3", "s3": "s1"},
		"at themselves":          {"s1": "s1", "s2": "s2", "s3": "s3"},
		"one at one that is not": {"s2": "gone"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, "s1", "s2", "s3")
				f := start(t, c, "s1", "s2", "s3")
				time.Sleep(5 * time.Second)
				c.do(func() { c.hints = hint })
				c.lead("nobody")
				time.Sleep(10 * time.Second) // looking hard for a moment is right
				f.mu.Lock()
				f.dials, f.streams = 0, 0
				f.mu.Unlock()
				time.Sleep(time.Minute)
				f.mu.Lock()
				if attempts := f.dials + f.streams; attempts < 30 || attempts > 2*90 { // twice a wait, which is 0.75 s on average
					t.Errorf("%d dials and %d streams in a minute", f.dials, f.streams)
				}
				f.mu.Unlock()
				c.do(func() { c.hints, c.got.hellos = map[string]string{"s1": "s3", "s2": "s3"}, 0 })
				c.lead("s3")
				time.Sleep(3 * conns.Reconnect.Max) // each of the three may have to be asked
				c.do(func() {
					if c.got.hellos != 1 {
						t.Errorf("%d sessions after three waits with a leader", c.got.hellos)
					}
				})
			})
		})
	}
}

func TestTheFirstHintAfterALeaderChangeIsFollowedWithin300Milliseconds(t *testing.T) {
	for _, servers := range [][]string{{"s1", "s2", "s3"}, {"s1", "s3", "s2"}, {"s3", "s2", "s1"}} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, "s1", "s2", "s3")
			c.hint = true
			start(t, c, servers...)
			time.Sleep(5 * time.Second)
			for _, next := range []string{"s2", "s3", "s1", "s3"} {
				c.do(func() { c.got.hellos = 0 })
				c.lead(next)
				time.Sleep(300 * time.Millisecond)
				c.do(func() {
					if c.got.hellos != 1 {
						t.Errorf("servers %v: %d sessions 300 ms after %s began to lead", servers, c.got.hellos, next)
					}
				})
				time.Sleep(5 * time.Second)
			}
		})
	}
}

func TestLeaderChangeNeedsNoNewConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "s1", "s2", "s3")
		c.hint = true
		f := start(t, c, "s1", "s2", "s3")
		time.Sleep(2 * conns.PreconnectEvery)
		f.mu.Lock()
		opened := f.dials
		f.mu.Unlock()
		before, _ := f.Get("s3")
		c.lead("s3")
		time.Sleep(time.Second)
		if after, _ := f.Get("s3"); opened != 3 || after != before {
			t.Errorf("%d connections were open, want 3; the new leader's was reused: %t", opened, after == before)
		}
		if got := f.first(f.servers()); got != "s3" {
			t.Errorf("lease requests go to %s, want the leader", got)
		}
	})
}

func TestSlowLeaderGetsFewerReportsAndKeepsTheLeaseConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "s1")
		f := start(t, c, "s1")
		time.Sleep(1500 * time.Millisecond)
		before, _ := f.Get("s1")
		c.do(func() { c.mute, c.got.reports = true, 0 })
		for range 500 {
			f.outbox.Wake()
			time.Sleep(10 * time.Millisecond)
		}
		c.do(func() {
			if c.got.reports > 10 {
				t.Errorf("%d reports in 5 s", c.got.reports)
			}
		})
		if after, _ := f.Get("s1"); after != before {
			t.Error("the connection was closed")
		}
	})
}

func assignmentAt(revision uint64) *forestallpb.ConnectResponse {
	return &forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_Assignment{Assignment: &forestallpb.Assignment{Revision: revision}}}
}

func TestADeposedLeadersOlderAssignmentIsNotTaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "s1", "s2")
		c.term = 7
		c.greet = []*forestallpb.ConnectResponse{assignmentAt(100)}
		f := start(t, c, "s1", "s2")
		time.Sleep(1500 * time.Millisecond)
		check := func(what string, want uint64) {
			t.Helper()
			if got := f.applied(); got != want {
				t.Errorf("%s: revision %d in force, want %d", what, got, want)
			}
		}
		check("the first", 100)
		c.do(func() { c.greet = []*forestallpb.ConnectResponse{assignmentAt(90)} })
		c.lead("s2")
		c.do(func() { c.term = 6 })
		time.Sleep(1500 * time.Millisecond)
		check("from one that leads no more", 100)
		c.lead("s1") // a cluster that was restored from a snapshot: lower revisions, higher term
		c.do(func() { c.term = 8 })
		time.Sleep(1500 * time.Millisecond)
		check("from the newest term", 90)
	})
}

func TestARefusedTaskIsAnsweredAndMayComeAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "s1")
		c.greet = []*forestallpb.ConnectResponse{{Item: &forestallpb.ConnectResponse_Task{Task: &forestallpb.Task{Id: "t1"}}}}
		f := start(t, c, "s1")
		f.mu.Lock()
		f.refuse = forestall.ErrUnavailable
		f.mu.Unlock()
		time.Sleep(1500 * time.Millisecond)
		c.lead("s1")
		time.Sleep(1500 * time.Millisecond)
		f.mu.Lock()
		defer f.mu.Unlock()
		if !slices.Equal(f.ordered, []forestall.TaskID{"t1", "t1"}) {
			t.Errorf("ordered %v", f.ordered)
		}
		c.do(func() {
			if len(c.got.tasks) != 0 {
				t.Errorf("a refusal is no result: %v", c.got.tasks)
			}
		})
	})
}

func TestALeaderThatDidNotAnswerOnceIsAskedAgain(t *testing.T) {
	servers := []string{"s1", "s2", "s3"}
	for _, dead := range servers { // and the others point at s4
		h, asked, at := hunt{servers: servers}, 0, "s1"
		for range 12 {
			hint := "s4"
			if at == dead || at == "s4" {
				hint = ""
			}
			at, _ = h.after(at, hint, false)
			if at == "s4" {
				asked++
			}
		}
		if asked < 3 {
			t.Errorf("%s is gone, and s4, which leads, was asked %d times of 12", dead, asked)
		}
	}
}

func soft(resource, signal string, value float64) forestall.Evidence {
	return forestall.Evidence{Resource: forestall.ResourceID(resource), Signal: signal, Value: value}
}

func hard(resource string) forestall.Evidence {
	return forestall.Evidence{Resource: forestall.ResourceID(resource), Signal: "process.gone", Value: 1, Hard: true}
}
