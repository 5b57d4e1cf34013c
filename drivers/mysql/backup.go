package mysql

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/adoption"
	"github.com/forestall/forestall/drivers/internal/peerauth"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/binlog"
	"github.com/forestall/forestall/internal/db/mysqllogin"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/net/netallow"
)

// MariaDB cannot send its files through its own protocol. The donor's agent therefore connects to the
// standby's agent, and sends the output of mariadb-backup in chunks. Each starts with its length, as 32 bits
// in big-endian order. The length 0 ends a successful backup, and the length failed precedes the text of an error.
const (
	backupProtocol = "forestall-mariadb-copy/1"
	// donorWithin is how long the donor's agent may take to notice a request and connect.
	donorWithin = 30 * time.Second
	// chunkWithin limits the wait for a receiver that has hung. The backup blocks DDL on the donor meanwhile.
	chunkWithin = time.Minute
	failed      = math.MaxUint32
	maxChunk    = 1 << 20
)

func (s *server) backupKey(h history) (*peerauth.Key, error) {
	return peerauth.NewKey(backupProtocol, s.storedPassword(), []byte(h.Lineage))
}

func (s *server) backupCommand(ctx context.Context, args ...string) *exec.Cmd {
	cmd := s.tool(ctx, toolPath(s.spec.Server, "mariadb-backup"), append([]string{
		"--no-defaults", "--backup", "--user=" + mysqllogin.User, "--socket=" + s.paths().Socket, "--log-copy-interval=100", "--open-files-limit=1048576",
	}, args...)...)
	cmd.Dir, cmd.Env = s.dir.Run(), append(cmd.Env, "MYSQL_PWD="+s.storedPassword())
	return cmd
}

func (s *server) sendBackup(ctx context.Context, address string) error {
	key, err := s.backupKey(s.r.History)
	if err = cmp.Or(err, netallow.Check(ctx, address)); err != nil {
		return err
	}
	raw, err := (&net.Dialer{Timeout: donorWithin}).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer raw.Close()
	if err := raw.SetDeadline(time.Now().Add(donorWithin)); err != nil {
		return err
	}
	conn, err := key.Connect(ctx, raw)
	if err = cmp.Or(err, raw.SetDeadline(time.Time{})); err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // the standby sends nothing, so this returns when the connection ends
		_, _ = conn.Read(make([]byte, 1))
		cancel()
	}()
	cmd := s.backupCommand(ctx, "--stream=xbstream")
	limiter := rate.NewLimiter(rate.Limit(s.spec.CopyRate), maxChunk)
	w := chunkWriter{conn, func(size int) error { return limiter.WaitN(ctx, size) }, cancel}
	cmd.Stdout, cmd.WaitDelay = w, chunkWithin
	if err := run(cmd); err != nil {
		_, _ = conn.Write(append(binary.BigEndian.AppendUint32(nil, failed), err.Error()...)) // without it, the standby reports a lost connection
		return err
	}
	_, err = w.Write(nil)
	return err
}

type chunkWriter struct {
	conn   net.Conn
	pace   func(size int) error
	cancel func()
}

func (w chunkWriter) Write(data []byte) (int, error) {
	err := cmp.Or(w.pace(len(data)), w.conn.SetWriteDeadline(time.Now().Add(chunkWithin)))
	if err == nil {
		_, err = w.conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(data))), data...))
	}
	if err != nil {
		w.cancel()
		return 0, err
	}
	return len(data), nil
}

// chunkReader returns io.EOF only after a complete, successful backup.
type chunkReader struct {
	from  io.Reader
	left  uint32
	total atomic.Int64
	err   error
}

func (r *chunkReader) Read(data []byte) (n int, err error) {
	if r.left == 0 {
		switch err = binary.Read(r.from, binary.BigEndian, &r.left); {
		case err == nil && r.left == 0:
			return 0, io.EOF
		case r.left == failed:
			text, _ := io.ReadAll(io.LimitReader(r.from, maxChunk))
			r.err = sourceFault(0, fmt.Errorf("on the donor: %s", text))
			return 0, r.err
		}
	}
	if err == nil {
		n, err = r.from.Read(data[:min(uint32(len(data)), r.left)])
	}
	if r.left -= uint32(n); err != nil {
		r.err = fmt.Errorf("the connection to the donor was lost: %w", err)
	}
	r.total.Add(int64(n))
	return n, r.err
}

// receiveBackup listens on the server's own port if that is free, because firewalls already allow it.
func (s *server) receiveBackup(ctx context.Context, donor string, h history, target string) (err error) {
	port := 0
	if s.running() == nil {
		if port, err = owned.FreePort(s.ref, s.wantedPort(), s.r.Port); err != nil {
			return err
		}
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(s.ref.Host, strconv.Itoa(port)))
	if err != nil {
		return err
	}
	defer listener.Close()
	err = s.requestCopy(ctx, donor, listener.Addr().String(), func(bool) error {
		s.ref.Report(10, "waiting for the agent of "+donor)
		conn, err := s.acceptDonor(ctx, listener, h)
		if err != nil {
			return err
		}
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
		if err := s.makeDir(target, 0o700); err != nil {
			return err
		}
		stream := &chunkReader{from: conn}
		cmd := s.tool(ctx, toolPath(s.spec.Server, "mbstream"), "-x", "-C", target)
		cmd.Stdin = stream
		err = s.reporting(func() (int, string) {
			return 40, fmt.Sprintf("copied %s from %s", forestall.Bytes(stream.total.Load()), donor)
		}, func() error { return run(cmd) })
		return cmp.Or(stream.err, err)
	})
	if err != nil {
		return err
	}
	return s.prepareBackup(ctx, target)
}

// acceptDonor returns the first connection that is authenticated. Probes and clients may also connect.
func (s *server) acceptDonor(ctx context.Context, listener net.Listener, h history) (net.Conn, error) {
	defer listener.Close()
	key, err := s.backupKey(h)
	if err != nil {
		return nil, err
	}
	gate, err := key.NewServer()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, donorWithin)
	defer cancel()
	accepted, slots := make(chan net.Conn), make(chan struct{}, 64)
	authenticate := func(raw net.Conn) {
		defer func() { <-slots }()
		limit := time.AfterFunc(remoteTimeout, func() { _ = raw.Close() })
		if conn, err := gate.Accept(ctx, raw); limit.Stop() && err == nil {
			select {
			case accepted <- conn:
				return
			case <-ctx.Done():
			}
		}
		_ = raw.Close()
	}
	go func() {
		for raw, err := listener.Accept(); err == nil; raw, err = listener.Accept() {
			slots <- struct{}{}
			go authenticate(raw)
		}
	}()
	select {
	case conn := <-accepted:
		return conn, nil
	case <-ctx.Done():
		return nil, misconfigured(fmt.Errorf("the donor's agent did not connect to %s; check its log, the firewall and mysql.password_file: %w", listener.Addr(), ctx.Err()))
	}
}

func (s *server) prepareBackup(ctx context.Context, dir string) error {
	return s.runTimed("recovering the copy", s.tool(ctx, toolPath(s.spec.Server, "mariadb-backup"), "--no-defaults", "--prepare", "--target-dir="+dir))
}

// runTimed runs a tool that reports no progress itself.
func (s *server) runTimed(activity string, cmd *exec.Cmd) error {
	var load owned.Loading
	return s.reporting(func() (int, string) {
		if tools, _ := members(toolsOf(s.dir), toolsOf(s.dir.Drill())); len(tools) > 0 {
			load.Note(slices.MaxFunc(tools, func(a, b procset.Proc) int { return cmp.Compare(a.CPU, b.CPU) }))
		}
		return 80, fmt.Sprintf("%s (%v)", activity, load.Elapsed())
	}, func() error { return run(cmd) })
}

// backupPosition returns the GTID position of the backup in the data directory.
func (s *server) backupPosition() (binlog.Set, error) {
	content, _, err := adoption.ReadFile(s.dir.At("data", "xtrabackup_binlog_info"))
	if fields := strings.Fields(content); len(fields) >= 2 { // there is no GTID just after a reset
		return binlog.Parse(fields[2:]...)
	}
	return nil, cmp.Or(err, errors.New("the backup has no GTID position"))
}
