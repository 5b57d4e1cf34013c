package agent

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/agent/internal/identity"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/version"
)

// An agent on a copy of the data directory would report the node's resources as stopped. The
// leader would restart them from the copied data, next to the original ones. A copy therefore
// runs nothing, even while the original is unreachable, until an operator confirms a move.

const (
	originFile = "origin.json"
	// copyReportEvery is the interval at which a copy reports itself and rereads originFile.
	copyReportEvery = 2 * time.Second
)

// errDuplicate ends an agent that the leader has found to be a copy.
var errDuplicate = errors.New("another agent with this identity is running")

// hostID reads an identifier of this host, or returns "" if it is unavailable.
func hostID(path string) string {
	b, _ := os.ReadFile(path)
	return strings.ToLower(strings.TrimSpace(string(b)))
}

// digest hides an identifier that should not leave its host. It preserves "".
func digest(id string) string {
	if id == "" {
		return ""
	}
	return fmt.Sprintf("%.16x", sha256.Sum256([]byte("forestall "+id)))
}

// bootID returns Hello.boot_id. The directory's lock admits only one agent per value.
func (a *Agent) bootID() string {
	var dir syscall.Stat_t
	boot := procset.BootID()
	if boot == "" || syscall.Stat(a.home.Root(), &dir) != nil {
		return ""
	}
	return digest(fmt.Sprint(boot, " ", dir.Dev, " ", dir.Ino))
}

// origin is where the data directory was last used. It is the content of originFile.
type origin struct {
	Hardware  string `json:"hardware,omitempty"` // DMI UUID, which a hypervisor changes for a clone; only root can read it
	System    string `json:"system,omitempty"`   // machine ID of the operating system
	Address   string `json:"address"`
	Dir       string `json:"dir"`
	Duplicate bool   `json:"duplicate,omitempty"` // the leader found another agent with this identity
}

func (a *Agent) here() origin {
	dir, _ := filepath.Abs(a.home.Root()) // empty only without a working directory
	return origin{Hardware: digest(hostID("/sys/class/dmi/id/product_uuid")), System: digest(hostID("/etc/machine-id")), Address: a.cfg.Address, Dir: dir}
}

// otherHost reports whether two of the three marks of a host differ. One alone changes with a
// new mainboard, a reinstalled system or a new address.
func (o origin) otherHost(now origin) bool {
	changed := 0
	for _, pair := range [][2]string{{o.Hardware, now.Hardware}, {o.System, now.System}, {o.Address, now.Address}} {
		if pair[0] != "" && pair[1] != "" && pair[0] != pair[1] {
			changed++
		}
	}
	return changed >= 2
}

// copied returns why the data directory is a copy. Otherwise it records the present host.
func (a *Agent) copied() (reason string) {
	var was origin
	now := a.here()
	if datadir.ReadJSON(a.home.Path(originFile), &was) != nil {
		was = origin{} // the leader's check remains
	}
	switch {
	case was.Duplicate:
		return errDuplicate.Error()
	case was.otherHost(now):
		return "it was last used on another host, at " + was.Address
	case was.Dir != "" && a.hasOriginal(was.Dir):
		return "the original is still in " + was.Dir
	case was != now:
		if err := a.home.WriteJSON(originFile, now); err != nil {
			a.log.Warn("cannot record the host of the data directory", "err", err)
		}
	}
	return ""
}

// hasOriginal reports whether dir is another data directory of this node.
func (a *Agent) hasOriginal(dir string) bool {
	var n identity.Node
	theirs, err1 := os.Stat(dir)
	ours, err2 := os.Stat(a.home.Root())
	return errors.Join(err1, err2) == nil && !os.SameFile(theirs, ours) && datadir.ReadJSON(filepath.Join(dir, identity.File), &n) == nil && n.InstanceID == a.node.InstanceID
}

// markDuplicate keeps this directory from being used after a restart, and returns the error
// with which the agent exits.
func (a *Agent) markDuplicate() error {
	o := a.here()
	o.Duplicate = true
	return errors.Join(fmt.Errorf("%w; %s", errDuplicate, a.copyRemedy()), a.home.WriteJSON(originFile, o))
}

func (a *Agent) copyRemedy() string {
	return fmt.Sprintf("to add a node, empty %s and join under another name; if node %s has moved here, stop its former host permanently and delete %s", a.home.Root(), a.cfg.Node, a.home.Path(originFile))
}

// waitWhileCopy returns nil once the data directory is not considered a copy. Until then it
// only reports that to the leader, which raises an alert.
func (a *Agent) waitWhileCopy(ctx context.Context) error {
	reason := a.copied()
	if reason == "" {
		return nil
	}
	a.log.Error("the data directory is a copy, so this agent runs nothing", "reason", reason, "remedy", a.copyRemedy())
	servers := conns.Pool[string]{Dial: a.dial}
	defer servers.Close()
	for a.copied() != "" {
		for _, server := range a.servers() {
			a.reportCopy(ctx, &servers, server)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(copyReportEvery):
		}
	}
	a.log.Info("the move of the data directory was confirmed")
	return nil
}

func (a *Agent) reportCopy(ctx context.Context, servers *conns.Pool[string], server string) {
	ctx, cancel := context.WithTimeout(ctx, conns.DialTimeout)
	defer cancel()
	conn, err := servers.Get(server)
	if err != nil {
		return
	}
	stream, err := forestallpb.NewAgentLinkClient(conn).Connect(ctx)
	if err != nil {
		return
	}
	// The leader rejects this message, and other servers redirect it. Both end the stream.
	_ = stream.Send(&forestallpb.ConnectRequest{Item: &forestallpb.ConnectRequest_Hello{Hello: &forestallpb.Hello{
		Node: string(a.cfg.Node), Cluster: a.node.Cluster, InstanceId: a.node.InstanceID, Version: version.String(), Address: a.cfg.Address, BootId: a.bootID(), Copy: true,
	}}})
	_, _ = stream.Recv()
}
