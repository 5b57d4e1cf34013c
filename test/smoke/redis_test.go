//go:build smoke

package smoke

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/test/smoke/cluster"
)

// adder adds rising numbers to a set, one after the other, through the router.
type adder struct {
	listen, word, set string
	acked             []time.Time // when each was answered; zero: it was not
	stop, done        chan struct{}
}

func add(t *testing.T, listen, word, set string) *adder {
	a := &adder{listen: listen, word: word, set: set, stop: make(chan struct{}), done: make(chan struct{})}
	ctx := t.Context()
	go func() {
		defer close(a.done)
		var c *resp.Conn
		for {
			select {
			case <-a.stop:
				if c != nil {
					c.Close()
				}
				return
			case <-time.After(5 * time.Millisecond):
			}
			at := time.Time{}
			if err := a.one(ctx, &c); err == nil {
				at = time.Now()
			} else if c != nil && resp.Kind(err) == "" {
				c.Close()
				c = nil
			}
			a.acked = append(a.acked, at)
		}
	}()
	return a
}

// one adds the next number, by a new connection where there is none.
func (a *adder) one(ctx context.Context, c **resp.Conn) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	if *c == nil {
		if *c, err = resp.Dial(ctx, a.listen, "default", a.word); err != nil {
			return err
		}
	}
	_, err = (*c).Do(ctx, "SADD", a.set, strconv.Itoa(len(a.acked)))
	return err
}

// end stops adding, and gives when those were answered that are not there. The
// last must have been answered: else nobody takes writes.
func (a *adder) end(t *testing.T) (lost []time.Time) {
	t.Helper()
	close(a.stop)
	<-a.done
	c, err := resp.Dial(t.Context(), a.listen, "default", a.word)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	all, err := c.Do(t.Context(), "SMEMBERS", a.set)
	if err != nil {
		t.Fatal(err)
	}
	there, failed := map[any]bool{}, 0
	for _, n := range all.([]any) {
		there[n] = true
	}
	for n, at := range a.acked {
		switch {
		case at.IsZero():
			failed++
		case !there[strconv.Itoa(n)]:
			lost = append(lost, at)
		}
	}
	t.Logf("%s: %d writes, %d without an answer, %d lost", a.set, len(a.acked), failed, len(lost))
	if len(a.acked) == 0 || a.acked[len(a.acked)-1].IsZero() {
		t.Errorf("%s: nobody takes writes at the end", a.set)
	}
	return lost
}

// redis is the document of a Redis group offered at listen by the router of one node,
// with its files in dir, and its callers' password.
func redis(t *testing.T, dir, listen, node string) (document, word string) {
	t.Helper()
	if err := os.Chmod(dir, 0o711); err != nil { // the server's user passes through
		t.Fatal(err)
	}
	ours, theirs, word := filepath.Join(dir, "secret"), filepath.Join(dir, "clients"), rand.Text()
	for path, word := range map[string]string{ours: rand.Text(), theirs: word} {
		if err := os.WriteFile(path, []byte(word+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return fmt.Sprintf(`schema: forestall.group/v1
id: db
kind: database
driver: redis
writer_policy: single
home: east
redis: {password_file: %s, client_password_file: %s}
listen: {address: %q, nodes: [%s]}
probes:
  - {name: write, type: redis}
standbys:
  - {when: {always: true}, environment: west}
policy: {autonomy: auto, autonomy_for: {failover: auto}, on_failure: {action: move, grace: 2s}, drill_age: 0s, cool_down: 1s, hold_down: 2s}
`, ours, theirs, listen, node), word
}

// TestRedisMovesWithoutALossAndIsReplacedWhenItIsKilled: what a planned move
// acknowledged is there afterwards; of what a writer that is killed acknowledged
// only the last moment may be lost, which is what Redis promises.
func TestRedisMovesWithoutALossAndIsReplacedWhenItIsKilled(t *testing.T) {
	if _, err := os.Stat("/usr/bin/redis-server"); err != nil {
		t.Skip("Redis is not installed: make deps")
	}
	dir, listen := temporary(t), port(t)
	document, word := redis(t, dir, listen, "w1")
	c := up(t, cluster.Config{Dir: dir, Agents: map[string]string{"e1": "east", "w1": "west"}})
	t.Cleanup(func() { tell(t, c) })
	if _, err := c.Apply(t.Context(), document); err != nil {
		t.Fatal(err)
	}
	first, second := standing(t, c)
	writes := add(t, listen, word, "moved")
	wait(t, 500*time.Millisecond)
	must(t, c.Command("forestall", "group", "switchover", "db", "--reason", "smoke", "--yes"))
	now, behind := standing(t, c)
	if now.GetId() != second.GetId() || behind.GetId() != first.GetId() {
		t.Fatalf("%s writes and %s stands by; before it was %s and %s", now.GetId(), behind.GetId(), first.GetId(), second.GetId())
	}
	if lost := writes.end(t); len(lost) > 0 {
		t.Errorf("the planned move lost %d acknowledged writes", len(lost))
	}

	writes = add(t, listen, word, "killed")
	wait(t, 500*time.Millisecond)
	killed := time.Now()
	if err := syscall.Kill(redisOf(t, filepath.Join(dir, now.GetNode())), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	overTo(t, c, behind.GetId())
	if writer, standby := standing(t, c); writer.GetId() != behind.GetId() || standby.GetId() != now.GetId() {
		t.Errorf("%s writes and %s stands by after the failover", writer.GetId(), standby.GetId())
	}
	for _, at := range writes.end(t) {
		if at.Before(killed.Add(-200*time.Millisecond)) || at.After(killed.Add(200*time.Millisecond)) {
			t.Errorf("lost what was acknowledged %s after the writer was killed", at.Sub(killed))
		}
	}
}

// redisOf is the server that runs below a node's directory.
func redisOf(t *testing.T, home string) int {
	t.Helper()
	for _, pid := range local.Below(home) {
		if strings.Contains(local.Command(pid), "redis-server") {
			return pid
		}
	}
	t.Fatalf("no Redis runs below %s", home)
	return 0
}
