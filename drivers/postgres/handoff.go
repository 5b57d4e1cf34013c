package postgres

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/portlock"
)

// The WAL handoff gives a standby the WAL that a failed primary wrote but did not
// send. After the fence, the primary's agent serves pg_wal on the server's own port.
// The standby's agent fetches the missing part before it promotes. See ADR 0030.
const (
	handoffOffer    = 30 * time.Second // how long the fenced primary's agent listens
	handoffDial     = time.Second
	handoffTransfer = 5 * time.Second // after this, the failover proceeds without the unsent WAL
	handoffMaxBytes = 256 << 20       // bounds the replay that the handoff adds to a failover
	handoffClients  = 32              // concurrent connections
)

// handoffRequest is a standby's request for the fenced primary's remaining WAL. It is encoded
// big-endian.
type handoffRequest struct {
	Timeline    uint32
	SegmentSize uint64
	Replayed    uint64 // a record boundary, from which the sender verifies the WAL
	Received    uint64 // the first byte to send
}

// handoffResponse is the header of the fenced primary's reply. The WAL from the request's
// Received up to End follows it.
type handoffResponse struct {
	Status uint8
	End    uint64
}

// Values of handoffResponse.Status.
const (
	handoffComplete = iota
	handoffTruncated
	handoffMissing
	handoffUnreadable
)

func (r handoffResponse) err() error {
	switch r.Status {
	case handoffComplete:
		return nil
	case handoffTruncated:
		return fmt.Errorf("the standby was more than %s behind", forestall.Bytes(handoffMaxBytes))
	case handoffMissing:
		return errors.New("it has no WAL that continues from the standby's position and timeline")
	}
	return errors.New("its WAL could not be read")
}

// offerWAL serves the WAL of a fenced primary in the background, until a standby has
// fetched it, the port is needed again or handoffOffer has passed.
func (s *server) offerWAL(address string) {
	log := s.cfg.Log.With("group", s.ref.Group, "resource", s.ref.Resource)
	s.endHandoff(address)
	listener, err := net.Listen("tcp", address)
	if err != nil {
		log.Warn("cannot offer the fenced primary's WAL to its standbys", "err", err)
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), handoffOffer)
	end := sync.OnceFunc(func() {
		cancel()
		if err := portlock.Close(listener.(*net.TCPListener)); err != nil {
			log.Warn("cannot close the WAL handoff listener", "err", err)
		}
	})
	context.AfterFunc(ctx, end)
	s.handoffs.set(address, end)
	go func() { // returns when end closes the listener
		defer end()
		gate, err := newHandoffServer(s.dir)
		if err != nil {
			log.Warn("cannot offer the fenced primary's WAL to its standbys", "err", err)
			return
		}
		for slots := make(chan struct{}, handoffClients); ; {
			slots <- struct{}{}
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() { // returns within handoffTransfer
				defer func() { <-slots }()
				err := withDeadline(ctx, conn, func(ctx context.Context) error {
					peer, err := gate.Accept(ctx, conn)
					if err != nil {
						return err
					}
					return s.sendWAL(ctx, peer)
				})
				if err != nil { // also for every PostgreSQL client that tries the port
					log.Debug("WAL handoff connection failed", "err", err)
					return
				}
				end()
			}()
		}
	}()
}

// endHandoff stops serving a fenced primary's WAL on address, which frees the port.
func (d *Driver) endHandoff(address string) {
	if end, ok := d.handoffs.get(address); ok {
		end()
		d.handoffs.delete(address)
	}
}

// withDeadline runs f and closes conn when f returns, ctx ends or handoffTransfer passes.
func withDeadline(ctx context.Context, conn net.Conn, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, handoffTransfer)
	closed := make(chan error, 1)
	context.AfterFunc(ctx, func() { closed <- conn.Close() })
	err := f(ctx)
	if err != nil && ctx.Err() != nil {
		err = ctx.Err()
	}
	cancel()
	return errors.Join(err, <-closed)
}

// sendWAL responds to one standby's request for the remaining WAL. It sends only records with
// a valid checksum.
func (s *server) sendWAL(ctx context.Context, peer io.ReadWriter) (err error) {
	var req handoffRequest
	if err := binary.Read(peer, binary.BigEndian, &req); err != nil {
		return err
	}
	a, err := accountOf(s.ref.Spec.Postgres)
	if err != nil {
		return err
	}
	wal, err := openWAL(s.dir, a, req.SegmentSize)
	if err != nil {
		return errors.Join(err, binary.Write(peer, binary.BigEndian, handoffResponse{Status: handoffUnreadable}))
	}
	defer func() { err = errors.Join(err, wal.close()) }()
	var res handoffResponse
	limit := req.Received + handoffMaxBytes
	res.End, err = wal.scan(ctx, req.Replayed, func(_ recordType, end uint64) bool { return end < limit })
	switch {
	case wal.timeline(res.End) != req.Timeline:
		res = handoffResponse{Status: handoffMissing}
	case err != nil:
		res.Status = handoffUnreadable
	case res.End >= limit:
		res.Status = handoffTruncated
	}
	if err := binary.Write(peer, binary.BigEndian, res); err != nil {
		return err
	}
	return wal.copyRange(peer, req.Received, res.End)
}

// fetchWAL fetches the WAL that the standby lacks from the fenced primary at ref.Source, and
// waits until it is replayed. It returns a note for the task's message; a failure does not
// stop the promotion.
func (s *server) fetchWAL(ctx context.Context, c *pgx.Conn, st serverStatus) string {
	s.ref.Report(40, "fetching the remaining WAL from the former primary at "+s.ref.Source)
	// After a start, the standby's received position is too low until it has replayed its local
	// WAL. Wait for that, so that local WAL is never overwritten with a failed host's copy.
	unblock := s.unblocker(ctx, c)
	st, err := awaitReplay(ctx, c, s.dir, st, unblock, func(st serverStatus) bool { return st.idle || st.data.Replayed.Offset < st.data.Received.Offset })
	var end uint64
	if err == nil {
		end, err = s.requestWAL(ctx, st)
	}
	if end > st.data.Received.Offset && reload(s.dir) == nil { // the signal wakes the startup process
		if _, err := awaitReplay(ctx, c, s.dir, st, unblock, func(st serverStatus) bool { return st.paused || st.data.Replayed.Offset >= end }); err != nil {
			s.cfg.Log.Warn("fetched WAL is not replayed yet; promoting, which replays it first", "group", s.ref.Group, "resource", s.ref.Resource, "err", err)
		}
	}
	switch {
	case err != nil && (s.ref.Spec.Postgres.SyncStandbys() > 0 || s.ref.MinPosition.Known()):
		s.cfg.Log.Warn("cannot fetch the former primary's remaining WAL", "group", s.ref.Group, "resource", s.ref.Resource, "err", err)
		return fmt.Sprintf("; could not fetch the former primary's remaining WAL (%v); commits that this standby confirmed are unaffected", err)
	case err != nil:
		s.cfg.Log.Warn("cannot fetch the former primary's remaining WAL; unreplicated writes are lost", "group", s.ref.Group, "resource", s.ref.Resource, "err", err)
		return fmt.Sprintf("; could not fetch the former primary's remaining WAL, so any unreplicated writes are lost (%v)", err)
	case end > st.data.Received.Offset:
		return fmt.Sprintf("; fetched the last %s of WAL from the former primary", forestall.Bytes(end-st.data.Received.Offset))
	}
	return "; the standby had all of the former primary's WAL"
}

// awaitReplay polls the standby, starting from s, until done is true or replay stalls.
func awaitReplay(ctx context.Context, c *pgx.Conn, p resourceDir, s serverStatus, unblock func(), done func(serverStatus) bool) (serverStatus, error) {
	for progress := time.Now(); !done(s); unblock() {
		if time.Since(progress) > replayStallTimeout {
			return s, fmt.Errorf("WAL replay has stalled at %s", s.data.Replayed)
		}
		if err := owned.Sleep(ctx, time.Millisecond); err != nil {
			return s, err
		}
		next, err := queryStatusOn(ctx, c, p)
		if err != nil {
			return s, err
		}
		if next.data.Replayed != s.data.Replayed {
			progress = time.Now()
		}
		s = next
	}
	return s, nil
}

// requestWAL downloads the WAL after the standby's position into pg_wal, and returns the LSN
// at which it ends. It can return both an LSN and an error if only part of the WAL was sent.
func (s *server) requestWAL(ctx context.Context, st serverStatus) (end uint64, err error) {
	a, err := accountOf(s.ref.Spec.Postgres)
	if err != nil {
		return 0, err
	}
	conn, err := (&net.Dialer{Timeout: handoffDial}).DialContext(ctx, "tcp", s.ref.Source)
	if err != nil {
		return 0, err
	}
	err = withDeadline(ctx, conn, func(ctx context.Context) error {
		peer, err := joinHandoff(ctx, s.dir, conn)
		if err != nil {
			return err
		}
		req := handoffRequest{st.data.Received.Timeline, st.segmentSize, st.data.Replayed.Offset, st.data.Received.Offset}
		if err := binary.Write(peer, binary.BigEndian, req); err != nil {
			return err
		}
		var res handoffResponse
		if err := binary.Read(peer, binary.BigEndian, &res); err != nil {
			return err
		}
		dir, err := openOwned(filepath.Join(s.dir.Data(), "pg_wal"), a)
		if err != nil {
			return err
		}
		if err := errors.Join(storeWAL(dir, a, st, peer, res.End), dir.Close()); err != nil {
			return err
		}
		end = res.End
		return res.err()
	})
	return end, err
}

// storeWAL durably appends WAL to the standby's segments, as its WAL receiver would.
func storeWAL(dir *os.Root, a owned.Account, s serverStatus, from io.Reader, end uint64) error {
	for lsn := s.data.Received.Offset; lsn < end; {
		name := fmt.Sprintf("%08X%s", s.data.Received.Timeline, segment(lsn+1, s.segmentSize))
		offset := lsn % s.segmentSize
		n := min(end-lsn, s.segmentSize-offset)
		f, err := createOwned(dir, name, a)
		if err != nil {
			return err
		}
		if err = f.Truncate(int64(s.segmentSize)); err == nil {
			_, err = io.CopyN(io.NewOffsetWriter(f, int64(offset)), from, int64(n))
		}
		if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
			return err
		}
		if offset == 0 { // the file may be new
			if f, err = dir.Open("."); err != nil {
				return err
			}
			if err := errors.Join(f.Sync(), f.Close()); err != nil {
				return err
			}
		}
		// Mark a complete segment as archived, because archiving it is the job of the primary that
		// wrote it.
		if lsn += n; lsn%s.segmentSize == 0 && !s.archives {
			if f, err = createOwned(dir, "archive_status/"+name+".done", a); err != nil {
				return err
			}
			if err := f.Close(); err != nil {
				return err
			}
		}
	}
	return nil
}
