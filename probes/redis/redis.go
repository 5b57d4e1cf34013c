// Package redis probes a Redis or Valkey server on a new connection.
//
// On a primary, it writes a key with the prefix forestall:probe: to database 0 and
// reads it back. The key expires after a minute. A primary that has reached maxmemory
// passes with a warning if it serves reads. A replica passes if it has reached its
// primary's offset or is advancing. A replica whose link is down is inconclusive,
// because the primary may be at fault.
package redis

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/db/redislogin"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/file/textfile"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/probes"
	"github.com/forestall/forestall/probes/internal/session"
)

// user is the Redis ACL user that the probe logs in as. The driver creates it.
const user = "forestall"

// New returns an implementation of the redis probe type. It logs in with the password
// file of the group's redis section.
func New() probes.Probe {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	key := "forestall:probe:" + host + ":" + rand.Text()[:8]
	sessions := session.Watch{Hello: []byte("PING\r\n")}
	return func(ctx context.Context, t probes.Target) probes.Result {
		return sessions.Refine(ctx, t.Address, probe(ctx, t, key))
	}
}

// errUnclear marks an error that makes the probe inconclusive.
var errUnclear = errors.New("the server's health is unknown")

func probe(ctx context.Context, t probes.Target, key string) probes.Result {
	if t.Group.Redis == nil {
		return probes.Result{Verdict: probes.Inconclusive, Reason: "the group has no redis section"}
	}
	var cause error
	r := probes.Run(ctx, t, func(ctx context.Context, t probes.Target) (a probes.Answer, err error) {
		if err := netallow.Check(ctx, t.Address); err != nil {
			return a, probes.Unclear(err)
		}
		a.Reason, cause = work(ctx, t, key)
		return a, classify(cause)
	})
	switch {
	case r.Verdict == probes.Pass:
		r.Reason += fmt.Sprintf(" in %v", r.Took.Round(100*time.Microsecond))
	case cause != nil && r.Verdict == probes.Fail && r.Reason != cause.Error(): // a timeout
		r.Reason += ": " + cause.Error()
	}
	return r
}

// classify marks the errors that are no proof of a failure.
func classify(err error) error {
	switch kind := resp.Kind(err); {
	case errors.Is(err, errUnclear), errors.Is(err, redislogin.ErrCertificate), errors.Is(err, redislogin.ErrTLSPort):
		return probes.Unclear(err)
	case errors.Is(err, resp.ErrMaxClients), slices.Contains([]string{"BUSY", "LOADING", "NOREPLICAS", "MASTERDOWN"}, kind):
		return probes.Busy(err)
	case slices.Contains([]string{"NOAUTH", "WRONGPASS", "NOPERM", "DENIED", "ERR"}, kind): // ERR: a renamed command, for example
		return probes.Unclear(err)
	}
	return err
}

func work(ctx context.Context, t probes.Target, key string) (string, error) {
	b, err := textfile.ReadBytes(t.Group.Redis.PasswordFile)
	if err != nil {
		return "", fmt.Errorf("cannot read redis.password_file, so %w: %w", errUnclear, err)
	}
	password := strings.TrimRight(string(b), "\r\n")
	var c *resp.Conn
	if t.Group.Redis.ReplicationTLS == forestall.TLSIssued && !t.Own {
		c, err = dialAsRouter(ctx, t, password)
	} else {
		c, err = redislogin.Dial(ctx, t.Group.Redis.TLS, t.Address, user, password)
	}
	if err != nil {
		return "", err
	}
	defer c.Close()
	info, err := replication(ctx, c)
	if err != nil {
		return "", err
	}
	if info["role"] == "master" {
		if _, err := c.Do(ctx, "PING", session.Padding); err != nil && resp.Kind(err) == "" { // the write finds any error of the server
			return "", err
		}
		return write(ctx, c, key)
	}
	return checkReplication(ctx, c, info, t, password)
}

// dialAsRouter logs in at the second port. A server has failed if it is unreachable at the port that the routers use.
func dialAsRouter(ctx context.Context, t probes.Target, password string) (*resp.Conn, error) {
	if !t.Group.RoutesToRedisTLS() {
		first, err := probes.Dial(ctx, "tcp", t.Address)
		if err != nil {
			return nil, err
		}
		_ = first.Close() // nothing was sent
		return redislogin.DialIssued(ctx, t.CAFile, t.Address, user, password)
	}
	c, err := redislogin.DialIssued(ctx, t.CAFile, t.Address, user, password)
	op, _ := errors.AsType[*net.OpError](err)
	unreachable := errors.Is(err, redislogin.ErrTLSPort) && op != nil && op.Op == "dial"
	if unreachable && netallow.Check(ctx, forestall.RedisTLSAddress(t.Address)) == nil {
		return nil, probes.Failed(forestall.ProbeNoConnection, op)
	}
	return c, err
}

func replication(ctx context.Context, c *resp.Conn) (map[string]string, error) {
	text, err := c.Text(ctx, "INFO", "replication")
	return resp.Info(text), err
}

// write writes a random value and reads it back.
func write(ctx context.Context, c *resp.Conn, key string) (string, error) {
	value := rand.Text()
	if _, err := c.Do(ctx, "SET", key, value, "EX", "60"); resp.Kind(err) == "OOM" {
		// Reaching maxmemory is only a warning: a replica has the same data and limit, so a
		// failover would not help.
		_, err = c.Do(ctx, "GET", key)
		return "warning: writes are rejected because maxmemory is reached; a read succeeded", err
	} else if err != nil {
		return "", err
	}
	got, err := c.Do(ctx, "GET", key)
	if err != nil {
		return "", err
	}
	if got == nil {
		return "", probes.Busy(errors.New("the key that was just written has been evicted or deleted"))
	}
	if got != value {
		return "", fmt.Errorf("GET did not return the value that was just written")
	}
	return "wrote a value and read it back", nil
}

// checkReplication checks that a replica reaches the offset that its primary had at the start
// of the probe, or makes progress during the probe.
func checkReplication(ctx context.Context, c *resp.Conn, info map[string]string, t probes.Target, password string) (string, error) {
	if info["master_link_status"] != "up" {
		return "", fmt.Errorf("the replication link is down (check the primary and the network): %w", errUnclear)
	}
	writer := net.JoinHostPort(info["master_host"], info["master_port"])
	goal, err := primaryOffset(ctx, dialerOf(ctx, c, t), writer, password)
	if err != nil {
		return "", fmt.Errorf("cannot read the offset of primary %s, so %w: %w", writer, errUnclear, err)
	}
	from := int64(-1)
	for {
		at, err := strconv.ParseInt(info["slave_repl_offset"], 10, 64)
		switch {
		case err != nil:
			return "", fmt.Errorf("INFO: slave_repl_offset is %q: %w", info["slave_repl_offset"], errUnclear)
		case at >= goal:
			return fmt.Sprintf("caught up with the primary at offset %d", goal), nil
		case from >= 0 && at > from:
			return fmt.Sprintf("replicated %d bytes during the probe, %d bytes behind", at-from, goal-at), nil
		case from < 0:
			from = at
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return "", fmt.Errorf("replication is stalled at offset %d, %d bytes behind", at, goal-at)
		}
		if info, err = replication(ctx, c); err != nil {
			return "", fmt.Errorf("replication is stalled at offset %d, %d bytes behind: %w", at, goal-at, err)
		}
	}
}

type dialer = func(ctx context.Context, address, user, password string) (*resp.Conn, error)

// dialerOf returns how to connect to the address from which a replica replicates.
func dialerOf(ctx context.Context, replica *resp.Conn, t probes.Target) dialer {
	reply, _ := replica.Do(ctx, "CONFIG", "GET", "tls-replication") // a build without TLS has no such setting
	pair, _ := reply.([]any)
	return func(ctx context.Context, address, user, password string) (*resp.Conn, error) {
		switch spec := t.Group.Redis; {
		case spec.TLS == nil && slices.Contains(pair, any("yes")):
			return redislogin.DialVerified(ctx, t.CAFile, address, user, password)
		case spec.ReplicationTLS == forestall.TLSIssued: // the replica has yet to change ports
			return redislogin.DialIssued(ctx, t.CAFile, address, user, password)
		default:
			return redislogin.Dial(ctx, spec.TLS, address, user, password)
		}
	}
}

// primaryOffset returns the replication offset of the primary at writer.
func primaryOffset(ctx context.Context, dial dialer, writer, password string) (int64, error) {
	if err := netallow.Check(ctx, writer); err != nil {
		return 0, err
	}
	c, err := dial(ctx, writer, user, password)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	info, err := replication(ctx, c)
	if err != nil {
		return 0, err
	}
	return strconv.ParseInt(info["master_repl_offset"], 10, 64)
}
