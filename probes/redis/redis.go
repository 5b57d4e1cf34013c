// Package redis asks a Redis server to complete one unit of work on a fresh
// connection: of a writer a value that is written and read back (a key of its
// own, forestall:probe:<host> in database 0, that expires in a minute); of a
// replica that it gets to where its writer was when asked. A replica whose link
// is down is not blamed, for the fault may be its writer's.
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

	"github.com/forestall/forestall/internal/resp"
	"github.com/forestall/forestall/probes"
)

// user is as whom it comes in: Forestall's own.
const user = "forestall"

// New makes a probes.Probe of type redis, for groups that have a redis section:
// it says where the password is.
func New() probes.Probe {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	key := "forestall:probe:" + host + ":" + rand.Text()[:8]
	return func(ctx context.Context, t probes.Target) probes.Result { return probe(ctx, t, key) }
}

// errUnclear marks what says nothing about the server's health.
var errUnclear = errors.New("this tells nothing about the server")

func probe(ctx context.Context, t probes.Target, key string) probes.Result {
	if t.Group.Redis == nil {
		return probes.Result{Verdict: probes.Inconclusive, Reason: "the group has no redis section"}
	}
	var cause error
	r := probes.Run(ctx, t, func(ctx context.Context, t probes.Target) (a probes.Answer, err error) {
		a.Reason, cause = work(ctx, t, key)
		if errors.Is(cause, errUnclear) || slices.Contains([]string{"NOAUTH", "WRONGPASS", "NOPERM"}, resp.Kind(cause)) {
			return a, probes.Unclear(cause)
		}
		return a, cause
	})
	switch {
	case r.Verdict == probes.Pass:
		r.Reason += fmt.Sprintf(" in %v", r.Took.Round(100*time.Microsecond))
	case cause != nil && r.Reason != cause.Error(): // a timeout
		r.Reason += ": " + cause.Error()
	}
	return r
}

func work(ctx context.Context, t probes.Target, key string) (string, error) {
	b, err := os.ReadFile(t.Group.Redis.PasswordFile)
	if err != nil {
		return "", fmt.Errorf("the password: %w: %w", errUnclear, err)
	}
	word := strings.TrimRight(string(b), "\r\n")
	c, err := resp.Dial(ctx, t.Address, user, word)
	if err != nil {
		return "", err
	}
	defer c.Close()
	info, err := replication(ctx, c)
	if err != nil {
		return "", err
	}
	if info["role"] == "master" {
		return write(ctx, c, key)
	}
	return advances(ctx, c, info, word)
}

func replication(ctx context.Context, c *resp.Conn) (map[string]string, error) {
	text, err := c.Text(ctx, "INFO", "replication")
	return resp.Info(text), err
}

// write writes a value that nobody could guess, and reads it back.
func write(ctx context.Context, c *resp.Conn, key string) (string, error) {
	value := rand.Text()
	if _, err := c.Do(ctx, "SET", key, value, "EX", "60"); resp.Kind(err) == "OOM" {
		// A replica has the same data and limit, so a failover would not help.
		_, err = c.Do(ctx, "GET", key)
		return "warning: writes are rejected because maxmemory is reached; a read succeeded", err
	} else if err != nil {
		return "", err
	}
	got, err := c.Do(ctx, "GET", key)
	if err != nil {
		return "", err
	}
	if got != value {
		return "", fmt.Errorf("GET: not the value that was just written")
	}
	return "wrote a value and read it back", nil
}

// advances proves that a replica gets to where its writer was when asked, or on
// the way there while we look.
func advances(ctx context.Context, c *resp.Conn, info map[string]string, word string) (string, error) {
	if info["master_link_status"] != "up" {
		return "", fmt.Errorf("it receives nothing, and whose fault that is is not seen from here: %w", errUnclear)
	}
	writer := net.JoinHostPort(info["master_host"], info["master_port"])
	goal, err := ahead(ctx, writer, word)
	if err != nil {
		return "", fmt.Errorf("ask its writer %s how far it is: %w: %w", writer, errUnclear, err)
	}
	from := int64(-1)
	for {
		at, err := strconv.ParseInt(info["slave_repl_offset"], 10, 64)
		switch {
		case err != nil:
			return "", fmt.Errorf("INFO: slave_repl_offset is %q: %w", info["slave_repl_offset"], errUnclear)
		case at >= goal:
			return fmt.Sprintf("has all that its writer had, up to %d", goal), nil
		case from >= 0 && at > from:
			return fmt.Sprintf("advances: %d bytes while asked, %d behind", at-from, goal-at), nil
		case from < 0:
			from = at
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return "", fmt.Errorf("replication stands still at %d, %d bytes behind", at, goal-at)
		}
		if info, err = replication(ctx, c); err != nil {
			return "", fmt.Errorf("replication stands still at %d, %d bytes behind: %w", at, goal-at, err)
		}
	}
}

// ahead is the offset of the writer.
func ahead(ctx context.Context, writer, word string) (int64, error) {
	c, err := resp.Dial(ctx, writer, user, word)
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
