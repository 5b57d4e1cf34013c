package uplink

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
)

const (
	// gatherFor is how long a renewal waits for the node's others, which are due at the same time.
	gatherFor = 5 * time.Millisecond
	// streamTimeout ends a stream without a response. It is also the pause before a server whose
	// stream failed is tried again; that may be a follower, or run an earlier release.
	streamTimeout = 5 * time.Second
)

// leaseStream sends a node's routine renewals to the leader in one message. It has at most one
// message in flight, and a renewal never joins a message that was already sent. A response thus
// follows the guardian's ticket, as that of Renew does (docs/adr/0040).
type leaseStream struct {
	servers *Servers

	mu       sync.Mutex // guards all below
	link     *leaseLink
	failedAt map[string]time.Time // by server
}

// leaseLink is the stream to one server.
type leaseLink struct {
	server string
	ctx    context.Context
	close  context.CancelFunc
	due    chan struct{} // next is not empty
	next   *leaseBatch   // guarded by leaseStream.mu
}

type leaseBatch struct {
	request forestallpb.KeepLeasesRequest
	results []*forestallpb.RenewResponse // set before done is closed
	done    chan struct{}
}

// renew returns the grant for req, or nil if there is none in time. The caller must then use Renew.
func (s *leaseStream) renew(ctx context.Context, server string, req *forestallpb.RenewRequest, timeout <-chan time.Time) (grant *forestallpb.RenewResponse, timedOut bool) {
	link, b, i := s.enqueue(server, req)
	if link == nil {
		return nil, false
	}
	select {
	case <-b.done:
		if b.results[i].GetGranted() {
			grant = b.results[i]
		}
	case <-timeout:
		timedOut = true
	case <-link.ctx.Done():
	case <-ctx.Done():
	}
	return grant, timedOut
}

func (s *leaseStream) enqueue(server string, req *forestallpb.RenewRequest) (_ *leaseLink, _ *leaseBatch, index int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.failedAt[server]) < streamTimeout {
		return nil, nil, 0
	}
	if s.link != nil && s.link.server != server {
		s.link.close()
	}
	if s.link == nil || s.link.ctx.Err() != nil {
		s.link = &leaseLink{server: server, due: make(chan struct{}, 1)}
		s.link.ctx, s.link.close = context.WithCancel(s.servers.open)
		go s.run(s.link)
	}
	link := s.link
	if link.next == nil {
		link.next = &leaseBatch{done: make(chan struct{})}
		time.AfterFunc(gatherFor, func() { link.due <- struct{}{} })
	}
	link.next.request.Renewals = append(link.next.request.Renewals, req)
	return link, link.next, len(link.next.request.Renewals) - 1
}

func (s *leaseStream) run(link *leaseLink) {
	defer link.close()
	if err := s.exchange(link); err != nil && link.ctx.Err() == nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.failedAt[link.server] = time.Now()
	}
}

// exchange sends one batch after another. It ends the stream when that has been silent for
// streamTimeout, whether for lack of a response or of leases.
func (s *leaseStream) exchange(link *leaseLink) error {
	silence := time.AfterFunc(streamTimeout, link.close)
	defer silence.Stop()
	conn, err := s.servers.pool.Get(link.server)
	if err != nil {
		return err
	}
	stream, err := forestallpb.NewAgentLinkClient(conn).KeepLeases(link.ctx)
	if err != nil {
		return err
	}
	for {
		select {
		case <-link.ctx.Done():
			return nil
		case <-link.due:
		}
		s.mu.Lock()
		b := link.next
		link.next = nil
		s.mu.Unlock()
		if err := stream.Send(&b.request); err != nil {
			return err
		}
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		if b.results = m.GetResults(); len(b.results) != len(b.request.GetRenewals()) {
			return errors.New("the response does not have one result for each lease")
		}
		close(b.done)
		silence.Reset(streamTimeout)
	}
}
