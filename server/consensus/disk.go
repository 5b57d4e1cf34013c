package consensus

import (
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
)

// writeRetry is the interval between attempts of a write that the disk rejected.
const writeRetry = 250 * time.Millisecond

// writeErrorPrefix marks a follower's response to the leader as a write error.
const writeErrorPrefix = "the Raft log cannot be written: "

// errAbandoned is the result of every write after the node was closed during a retry.
var errAbandoned = errors.New("the server is stopping and could not write to its disk")

// diskWriter retries the writes that a full or failing disk rejects, until they succeed.
// The library would panic if it could not store its term, and a leader that could not store
// an entry would step down and be elected again. A retried write is a stalled one instead,
// so the leader hands over and the server cannot become a candidate.
//
// A nil diskWriter does not retry.
type diskWriter struct {
	log       *slog.Logger
	gauge     prometheus.Gauge
	stop      chan struct{} // closed when the node is closed
	abandoned atomic.Bool

	mu      sync.Mutex    // guards all below
	err     error         // error of the write that is being retried
	failing chan struct{} // closed while err is set
}

func newDiskWriter(log *slog.Logger, gauge prometheus.Gauge) *diskWriter {
	return &diskWriter{log: log, gauge: gauge, stop: make(chan struct{}), failing: make(chan struct{})}
}

// write calls f until it returns anything but a disk error. Only raft's main loop calls it.
func (d *diskWriter) write(f func() error) error {
	if d == nil {
		return f()
	}
	for !d.abandoned.Load() {
		err := f()
		if !isDiskError(err) {
			d.set(nil)
			return err
		}
		d.set(err)
		select {
		case <-d.stop:
			d.abandoned.Store(true)
		case <-time.After(writeRetry):
		}
	}
	return errAbandoned
}

func (d *diskWriter) set(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case err != nil && d.err == nil:
		d.log.Error("cannot write the Raft log; retrying until the disk accepts it", "err", err)
		d.gauge.Set(1)
		close(d.failing)
	case err == nil && d.err != nil:
		d.log.Info("the Raft log can be written again")
		d.gauge.Set(0)
		d.failing = make(chan struct{})
	}
	d.err = err
}

// state returns the current write error, and a channel that is closed once there is one.
func (d *diskWriter) state() (failing <-chan struct{}, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.failing, d.err
}

// isDiskError compares text, because bbolt and the Raft transport do not wrap errors.
func isDiskError(err error) bool {
	return err != nil && slices.ContainsFunc([]error{syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG, syscall.EROFS, syscall.EIO}, func(e error) bool {
		return strings.Contains(err.Error(), e.Error())
	})
}

// writeError returns why a member cannot write its log, or "". Only the leader knows this
// of other servers.
func (n *Node) writeError(id raft.ServerID) string {
	if id == raft.ServerID(n.cfg.ID) {
		if _, err := n.disk.state(); err != nil {
			return err.Error()
		}
		return ""
	}
	if r, ok := n.trans.rejection(id); ok && n.raft.State() == raft.Leader && time.Since(r.at) < rejectionLasts {
		return r.text
	}
	return ""
}

// rejectionLasts is how long the leader remembers a follower's write error. It exceeds the
// Raft library's longest pause between two appends, plus their timeout.
const rejectionLasts = 30 * time.Second

// rejection is the write error with which a peer rejected the latest append.
type rejection struct {
	at   time.Time
	text string
}

func (t *transport) rejection(id raft.ServerID) (rejection, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r, ok := t.rejections[id]
	return r, ok
}

// noteWrite records the result of a request that makes a peer write.
func (t *transport) noteWrite(id raft.ServerID, accepted bool, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if isDiskError(err) {
		t.rejections[id] = rejection{time.Now(), strings.TrimPrefix(err.Error(), writeErrorPrefix)}
	} else if err == nil && accepted {
		delete(t.rejections, id)
	}
}

// sender is the leader that sent an append or a heartbeat.
type sender struct {
	id      raft.ServerID
	address raft.ServerAddress
	at      time.Time
}

// noteLeader remembers the sender of a heartbeat. While raft's main loop waits for the
// disk, it does not learn of a new leader.
func (t *transport) noteLeader(hb *raft.AppendEntriesRequest) {
	if r := t.raft.Load(); r != nil && hb.Term >= r.CurrentTerm() {
		t.leader.Store(&sender{raft.ServerID(hb.ID), t.DecodePeer(hb.Addr), time.Now()})
	}
}
