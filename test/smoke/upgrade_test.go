//go:build smoke

package smoke

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

// TestUpgradeAndDowngradeFailNoRequest follows docs/guides/upgrading.md with the programs of two
// releases. It upgrades servers and agents one at a time and then downgrades them. Meanwhile
// clients use a service and Redis, and both groups are switched over manually. No workload may restart.
func TestUpgradeAndDowngradeFailNoRequest(t *testing.T) {
	before := releasedPrograms(t)
	dir, listen, database := tempDir(t), port(t), port(t)
	document, password := redis(t, dir, database, "e2")
	c, err := localcluster.Up(t.Context(), localcluster.Config{Bin: before, Released: true, Dir: dir, Agents: map[string]string{"e1": "east", "w1": "west", "e2": "east"}})
	t.Cleanup(c.Down)
	if err != nil {
		t.Fatal(err)
	}
	serve(t, c, listen, shop(t, "shop", listen, "e2", "autonomy: auto, cool_down: 1s, canary: {weight: 10, soak: 1s}, ramp: {steps: [50, 100], soak: 1s}, drain_timeout: 3s")+"standbys:\n  - {when: {always: true}, environment: west}\n")
	if _, err := c.Apply(t.Context(), document); err != nil {
		t.Fatal(err)
	}
	writes := startSetWriter(t, database, password, "upgraded")
	callers := startHTTPClients(t, listen)
	u := upgrade{t: t, Cluster: c, callers: callers}
	u.move("before")
	for _, way := range []struct{ to, name string }{{programs(t), "upgrade"}, {before, "downgrade"}} {
		for i, id := range u.followersFirst() {
			running := u.processes()
			u.replace(c.Server(id), way.to, "server "+id)
			u.healthy(way.name + ": " + id)
			u.wantProcesses(way.name+": "+id, running)
			if i != 1 { // after the first server, and after all three
				u.move(way.name + ": after " + id)
			}
		}
		for _, node := range []string{"w1", "e1", "e2"} {
			running := u.processes()
			u.replace(c.Agents[node], way.to, "agent "+node)
			if err := c.UntilConnected(t.Context(), 20*time.Second, 3); err != nil {
				t.Fatalf("%s: %s: %v", way.name, node, err)
			}
			u.wantProcesses(way.name+": "+node, running)
		}
		u.move(way.name + ": all")
	}
	callers.end()
	if lost := writes.end(t); len(lost) > 0 {
		t.Errorf("%d acknowledged writes are lost", len(lost))
	}
	if callers.failed > 0 || callers.answered < 1000 {
		t.Errorf("of %d requests %d failed, the last: %v", callers.answered+callers.failed, callers.failed, callers.last)
	}
	t.Logf("%d requests answered, %d failed, %d connections refused and tried again, longest wait %s; %d moves", callers.answered, callers.failed, callers.refused, callers.longest.Round(time.Millisecond), u.moves)
}

type upgrade struct {
	*localcluster.Cluster
	t       *testing.T
	callers *httpClients
	moves   int
}

// followersFirst returns the server IDs with the leader last.
func (u *upgrade) followersFirst() []string {
	leader, err := u.Leader(u.t.Context(), "")
	if err != nil {
		u.t.Fatal(err)
	}
	out := []string{}
	for _, id := range []string{"s1", "s2", "s3"} {
		if id != leader {
			out = append(out, id)
		}
	}
	return append(out, leader)
}

// replace stops a program and starts its counterpart from bin.
func (u *upgrade) replace(p *local.Process, bin, what string) {
	u.t.Helper()
	p.Stop(20 * time.Second)
	p.Args[0] = filepath.Join(bin, filepath.Base(p.Args[0]))
	if err := p.Start(); err != nil {
		u.t.Fatalf("%s: %v", what, err)
	}
}

// healthy waits until all servers are healthy voters and all agents are connected, as the
// guide requires.
func (u *upgrade) healthy(when string) {
	u.t.Helper()
	if err := local.Until(u.t.Context(), 40*time.Second, when+": three healthy servers", func(ctx context.Context) (bool, error) {
		r, err := u.ListServers(ctx, &forestallpb.ListServersRequest{})
		n := 0
		for _, s := range r.GetServers() {
			if s.GetHealthy() && s.GetAlive() && s.GetVoter() {
				n++
			}
		}
		return n == 3, errors.Join(err, fmt.Errorf("%d are healthy", n))
	}); err != nil {
		u.t.Fatal(err)
	}
	if err := u.UntilConnected(u.t.Context(), 20*time.Second, 3); err != nil {
		u.t.Fatal(err)
	}
}

// processes waits until both groups have a standby, and returns the process of each active or standby resource.
func (u *upgrade) processes() map[string]int {
	u.t.Helper()
	var pids map[string]int
	if err := local.Until(u.t.Context(), 60*time.Second, "a process for each resource", func(ctx context.Context) (bool, error) {
		pids = map[string]int{}
		r, err := u.ListResources(ctx, &forestallpb.ListResourcesRequest{})
		for _, pid := range local.Below(u.Dir) {
			for _, x := range r.GetResources() {
				command := local.Command(pid) // Redis names only its configuration file
				runs := slices.Contains(strings.Fields(command), x.GetAddress()) || strings.Contains(command, "/resources/"+x.GetId()+"/")
				if s := x.GetState(); runs && (s == string(forestall.Active) || s == string(forestall.Standby)) {
					pids[x.GetId()] = min(pid, cmp.Or(pids[x.GetId()], pid))
				}
			}
		}
		return len(pids) >= 4, errors.Join(err, fmt.Errorf("found %v", pids))
	}); err != nil {
		u.t.Fatal(err)
	}
	return pids
}

// wantProcesses checks that no workload has restarted.
func (u *upgrade) wantProcesses(when string, before map[string]int) {
	u.t.Helper()
	if now := u.processes(); !maps.Equal(now, before) {
		u.t.Errorf("%s: the processes were %v, and are %v", when, before, now)
	}
}

// move switches both groups over manually.
func (u *upgrade) move(when string) {
	u.t.Helper()
	u.moveOne("shop", when)
	u.moveOne("db", when)
}

func (u *upgrade) moveOne(group, when string) {
	u.t.Helper()
	when += ": " + group
	var standby string
	if err := local.Until(u.t.Context(), 60*time.Second, when+": a standby that is ready", func(ctx context.Context) (bool, error) {
		r, err := u.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: group})
		for _, x := range r.GetGroup().GetResources() {
			if x.GetState() == string(forestall.Standby) && r.GetGroup().GetOperation() == "" {
				standby = x.GetId()
				return true, nil
			}
		}
		return false, errors.Join(err, fmt.Errorf("%s", r.GetDecision().GetReason()))
	}); err != nil {
		u.t.Fatal(err)
	}
	var id string
	request := rand.Text() // kept while the outcome is unknown, as after a leader change
	if err := local.Until(u.t.Context(), 40*time.Second, when+": a move to "+standby, func(ctx context.Context) (bool, error) {
		r, err := u.StartOperation(ctx, &forestallpb.StartOperationRequest{Group: group, Kind: string(forestall.Switchover), Destination: standby, Reason: when, RequestId: request})
		if errors.Is(err, forestall.ErrRefused) || errors.Is(err, forestall.ErrBusy) {
			request = rand.Text()
		}
		id = r.GetOperation().GetId()
		return err == nil, err
	}); err != nil {
		u.t.Fatal(err)
	}
	if err := local.Until(u.t.Context(), 60*time.Second, when+": the end of "+id, func(ctx context.Context) (bool, error) {
		r, err := u.GetOperation(ctx, &forestallpb.GetOperationRequest{Id: id})
		if s := forestall.OperationState(r.GetOperation().GetState()); s.Final() && s != forestall.Succeeded {
			u.t.Fatalf("%s: %s %s: %s", when, id, s, r.GetOperation().GetError())
		}
		return r.GetOperation().GetState() == string(forestall.Succeeded), errors.Join(err, fmt.Errorf("it is at %s", r.GetOperation().GetStep()))
	}); err != nil {
		u.t.Fatal(err)
	}
	u.moves++
}

// httpClients send requests in a closed loop. Like a connection pool, they retry a refused
// connection, because no request was sent.
type httpClients struct {
	stop func()
	wg   sync.WaitGroup

	mu                        sync.Mutex // guards all below
	answered, failed, refused int
	longest                   time.Duration
	last                      error
}

func startHTTPClients(t *testing.T, address string) *httpClients {
	ctx, cancel := context.WithCancel(t.Context())
	c := &httpClients{stop: cancel}
	t.Cleanup(c.end)
	for range 8 {
		c.wg.Go(func() {
			for ctx.Err() == nil {
				began := time.Now()
				refused, err := requestItem(address)
				c.mu.Lock()
				c.refused += refused
				c.longest = max(c.longest, time.Since(began))
				if err != nil {
					c.failed, c.last = c.failed+1, fmt.Errorf("sent at %s, after %s: %w", began.UTC().Format("15:04:05.000"), time.Since(began), err)
				} else {
					c.answered++
				}
				c.mu.Unlock()
				select {
				case <-ctx.Done():
				case <-time.After(20 * time.Millisecond):
				}
			}
		})
	}
	return c
}

func (c *httpClients) end() {
	c.stop()
	c.wg.Wait()
}

// requestItem sends one request, and returns how often the connection was refused first.
func requestItem(address string) (refused int, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	for {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/items/stock-00007", nil)
		if err != nil {
			return refused, err
		}
		req.Close = true
		res, err := http.DefaultClient.Do(req)
		if op := (*net.OpError)(nil); errors.As(err, &op) && op.Op == "dial" && ctx.Err() == nil {
			refused++
			time.Sleep(50 * time.Millisecond)
			continue
		}
		if err != nil {
			return refused, err
		}
		body, err := io.ReadAll(res.Body)
		_ = res.Body.Close()
		if err == nil && (res.StatusCode != http.StatusOK || !strings.Contains(string(body), "stock-00007")) {
			err = fmt.Errorf("%s: %s", res.Status, body)
		}
		return refused, err
	}
}
