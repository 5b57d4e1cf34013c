package mysql

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/db/mysqllogin"
	"github.com/forestall/forestall/probes"
	"github.com/forestall/forestall/probes/internal/session"
)

// slowWrite is how long the probe's write may take before the probe looks for its cause.
const slowWrite = 300 * time.Millisecond

// ownLock is held by each of this agent's probes. One that is stuck thereby keeps the next ones from using up
// the connections of a hung server.
var ownLock = "forestall probe " + rand.Text()

// failing holds the error codes that the writes of clients would get too.
var failing = []uint16{3, 1021, 1026, 1030, 1034, 1036, 1114, 1180, 1598}

// probeManaged is the default probe of the mysql driver. A primary must commit a write. That write is not
// logged, so it does not wait for standbys. A standby must be replicating.
func probeManaged(ctx context.Context, t probes.Target) (a probes.Answer, err error) {
	password, err := mysqllogin.Password(t.Group.MySQL.PasswordFile)
	if err != nil {
		return a, probes.Unclear(err)
	}
	login := mysqllogin.Login{Address: t.Address, User: mysqllogin.User, Password: password, Dial: func(_ context.Context, network, address string) (net.Conn, error) {
		return probes.Dial(ctx, network, address)
	}}
	if t.Group.MySQL.TLS == forestall.TLSIssued {
		login.CAFile = cmp.Or(t.CAFile, os.DevNull)
	}
	a.Reason, err = checkRole(ctx, login)
	if errors.Is(err, mysqllogin.ErrUnverified) && t.Own { // MariaDB gets its certificate only at a restart
		login.ChallengeOnly = true
		if reason, plainErr := checkRole(ctx, login); !errors.Is(plainErr, mysqllogin.ErrUnverified) {
			a.Reason, err = reason, plainErr
		}
	}
	if errors.Is(err, mysqllogin.ErrNoTLS) && !t.Own { // the group stays protected until that restart
		return probes.Answer{Reason: "the server responds; only its own node logs in until it offers TLS"}, nil
	}
	if errors.Is(err, mysqllogin.ErrUnverified) {
		return a, probes.Unclear(fmt.Errorf("%w; restart a MariaDB server after you set mysql.tls", err))
	}
	if code := mysqllogin.Code(err); code != 0 && !busy[code] && !slices.Contains(failing, code) { // the probe's account or table has changed
		return a, probes.Unclear(err)
	}
	return a, classify(err)
}

func checkRole(ctx context.Context, login mysqllogin.Login) (string, error) {
	c, err := mysqllogin.Open(ctx, login)
	if err != nil {
		return "", err
	}
	defer c.Close()
	// If the large packet is lost, the server does not receive the end of the connection either.
	if err := c.Exec(ctx, "SET wait_timeout = 5, net_read_timeout = 5"); err != nil {
		return "", err
	}
	server, err := c.Row(ctx, "SELECT @@read_only + 0 AS read_only, CONNECTION_ID() AS id, GET_LOCK(?, 1) AS alone, ? AS padding", ownLock, session.Padding)
	switch {
	case err != nil:
		return "", err
	case !server.On("alone"):
		return "", probes.Failed(forestall.ProbeNoResponse, errors.New("an earlier probe is still blocked"))
	case !server.On("read_only"):
		return write(ctx, c, login, server.Int("id"))
	}
	switch replica, err := c.ReplicaStatus(ctx); {
	case err != nil:
		return "", err
	case replica == nil:
		return "warning: the server is read-only; a query succeeded", nil
	case !replica.On("replica_io_running") || replica["last_sql_error"] != "":
		return "", probes.Unclear(errors.New("the standby is not replicating; check the primary, the network and the standby's status"))
	case !replica.On("replica_sql_running"):
		return "warning: the applier thread is stopped; the standby is receiving", nil
	default:
		return fmt.Sprintf("replicating, with %d bytes to apply", mysqllogin.Unapplied(replica)), nil
	}
}

var errLocked = errors.New("a lock blocks writes")

// write passes with a warning while a client holds a global lock, as some backups do.
func write(ctx context.Context, c *mysqllogin.Conn, login mysqllogin.Login, id int64) (string, error) {
	if err := c.Exec(ctx, "SET sql_log_bin = 0, lock_wait_timeout = 1, innodb_lock_wait_timeout = 1"); err != nil {
		return "", err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer time.AfterFunc(slowWrite, func() {
		other, err := mysqllogin.Open(ctx, login)
		if err != nil {
			return
		}
		defer other.Close()
		if row, _ := other.Row(ctx, "SELECT 1 FROM information_schema.processlist WHERE id = ? AND state LIKE 'Waiting for%lock'", id); row != nil {
			cancel(errLocked)
		}
	}).Stop()
	host, _ := os.Hostname()
	err := c.Exec(ctx, mysqllogin.TestWrite, "probe from "+host)
	if errors.Is(context.Cause(ctx), errLocked) {
		return "warning: " + errLocked.Error() + "; a query succeeded", nil
	}
	return "committed a write", err
}
