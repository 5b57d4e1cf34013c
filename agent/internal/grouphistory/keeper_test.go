package grouphistory

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// node is a Keeper with one resource of the group shop.
type node struct {
	*Keeper
	resource   forestall.ResourceID
	assignment atomic.Pointer[assignment.Assignment]
	source     atomic.Pointer[node] // nil if no server responds
	requests   atomic.Int32
	transfers  atomic.Int32
}

func newNode(name, dir string, role forestall.Role) *node {
	n := &node{resource: forestall.ResourceID("shop-" + name)}
	n.Keeper = New(Config{Dir: dir, Pipeline: evidence.New(evidence.Config{Node: forestall.NodeID(name)}), Assignment: n.assignment.Load, Log: slog.New(slog.DiscardHandler)})
	n.setRole(role)
	return n
}

func (n *node) setRole(role forestall.Role) {
	n.assignment.Store(&assignment.Assignment{Resources: []assignment.Assigned{{Own: true, Resource: forestall.Resource{ID: n.resource, Group: "shop", Role: role}}}})
	n.sample()
}

func (n *node) sample() {
	for _, as := range n.assignment.Load().Resources {
		b := collect.Batch{Resource: n.resource, At: time.Now(), Standby: !as.Resource.IsActive(), Samples: []collect.Sample{{Series: "disk.used", Value: 1, Role: collect.RoleUsage}}}
		n.cfg.Pipeline.Observe(b, forestall.GroupSpec{ID: "shop"})
	}
}

func (n *node) fetch(ctx context.Context, r *forestallpb.FetchHistoryRequest) (*forestallpb.FetchHistoryResponse, error) {
	n.requests.Add(1)
	source := n.source.Load()
	if source == nil {
		return nil, errors.New("no server responds")
	}
	res, err := source.Offer(ctx, &forestallpb.GetGroupHistoryRequest{Group: r.GetGroup(), Before: r.GetBefore()})
	if res.GetRank() <= r.GetRank() {
		return &forestallpb.FetchHistoryResponse{}, err
	}
	n.transfers.Add(1)
	return &forestallpb.FetchHistoryResponse{History: res.GetHistory()}, err
}

// start runs the Keeper until the test ends or stop is called.
func (n *node) start(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { n.Run(ctx, n.fetch) })
	stop = func() { cancel(); wg.Wait() }
	t.Cleanup(stop)
	return stop
}

// pass lets time pass, while the nodes take samples.
func pass(d time.Duration, nodes ...*node) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		time.Sleep(min(time.Until(end), 10*time.Minute))
		for _, n := range nodes {
			n.sample()
		}
	}
	synctest.Wait()
}

func (n *node) wantDetail(t *testing.T, want string) {
	t.Helper()
	if all := n.Watched(); len(all) != 1 || !strings.HasPrefix(all[0].Detail, want) {
		t.Errorf("got %+v, want %q", all, want)
	}
}

func TestStandbyKeepsACopyAndContinuesItWithoutOtherNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		active, standby := newNode("a", t.TempDir(), forestall.RoleWriter), newNode("b", t.TempDir(), forestall.RoleStandby)
		pass(48*time.Hour, active)
		standby.source.Store(active)
		stop := standby.start(t)
		pass(24*time.Hour, active, standby)
		if n := standby.transfers.Load(); n < 4 || n > 9 {
			t.Errorf("%d transfers in a day", n)
		}
		standby.wantDetail(t, "copy from shop-a on a: ")

		stop()
		standby = newNode("b", standby.cfg.Dir, forestall.RoleWriter)
		standby.start(t)
		pass(checkEvery, standby)
		standby.wantDetail(t, "continued from shop-a on a: 3 days since 2000-01-01")

		standby.assignment.Store(&assignment.Assignment{})
		pass(2 * checkEvery)
		if files, _ := os.ReadDir(standby.cfg.Dir); len(files) > 0 {
			t.Errorf("after the group has left: %v", files)
		}
	})
}

func TestNewInstanceRetriesUntilItHasTheHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old := newNode("a", t.TempDir(), forestall.RoleServing)
		pass(5*time.Hour, old)
		next := newNode("b", t.TempDir(), forestall.RoleServing)
		next.start(t)
		pass(time.Hour, next)
		next.wantDetail(t, "cannot get the group's history, retrying: no server responds")
		if n := next.requests.Load(); n > 10 {
			t.Errorf("%d requests in an hour", n)
		}
		next.source.Store(old)
		pass(time.Hour+checkEvery, next)
		next.wantDetail(t, "continued from shop-a on a: 7 h")
		before := next.requests.Load()
		if pass(12*time.Hour, next); next.requests.Load() != before {
			t.Error("the requests continue after a success")
		}
	})
}

func TestStandbyOffersItsCopyAndRemovesACorruptOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		active, standby := newNode("a", t.TempDir(), forestall.RoleServing), newNode("b", t.TempDir(), forestall.RoleStandby)
		pass(5*time.Hour, active)
		standby.source.Store(active)
		standby.start(t)
		pass(time.Minute)
		next := newNode("c", t.TempDir(), forestall.RoleServing)
		next.source.Store(standby)
		next.start(t)
		pass(time.Minute)
		next.wantDetail(t, "continued from shop-a on a: 5 h")

		if err := os.WriteFile(standby.path("shop"), []byte("damaged"), 0o600); err != nil {
			t.Fatal(err)
		}
		res, err := standby.Offer(t.Context(), &forestallpb.GetGroupHistoryRequest{Group: "shop", Before: time.Now().Unix()})
		if _, missing := os.Stat(standby.path("shop")); err != nil || res.GetHistory() != nil || missing == nil {
			t.Errorf("got %v, %v; want no history and no file", res, err)
		}
	})
}

func TestInvalidHistoryIsNotStored(t *testing.T) {
	huge, _ := Pack(make([]byte, maxUnpacked+1))
	other, _ := Pack([]byte(`{"group":"blog"}`))
	n := newNode("a", t.TempDir(), forestall.RoleStandby)
	for want, packed := range map[string][]byte{"invalid header": []byte("not a gzip file"), "larger than 8 MiB": huge, "belongs to group": other, "EOF": other[:len(other)-4]} {
		if err := n.accept(&search{resource: n.resource, group: "shop"}, packed, 0, 0); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	if files, _ := os.ReadDir(n.cfg.Dir); len(files) > 0 {
		t.Errorf("stored %v", files)
	}
}

func TestCopyThatIsUnreadableAtTheActivationIsReadLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		active, standby := newNode("a", t.TempDir(), forestall.RoleWriter), newNode("b", t.TempDir(), forestall.RoleStandby)
		pass(5*time.Hour, active)
		standby.source.Store(active)
		standby.start(t)
		pass(time.Minute, standby)
		file := standby.path("shop")
		if err := errors.Join(os.Rename(file, file+".away"), os.Mkdir(file, 0o700)); err != nil {
			t.Fatal(err)
		}
		standby.setRole(forestall.RoleWriter)
		pass(time.Minute, standby)
		if err := errors.Join(os.Remove(file), os.Rename(file+".away", file)); err != nil {
			t.Fatal(err)
		}
		pass(10*time.Minute, standby)
		standby.wantDetail(t, "continued from shop-a on a: ")
	})
}
