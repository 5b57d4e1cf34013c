//go:build linux

package demo

import (
	"context"
	_ "embed"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

const (
	// routerNode forwards the requests of both groups. It is never the host that is lost, because
	// the protected group has moved to west by then.
	routerNode = "east-2"
	// soak replaces the default duration of each step of a traffic shift. It is the only timer
	// that the demo changes.
	soak = 2 * time.Second
)

//go:embed group.yaml
var groupTemplate string

// cluster is three servers and four agents on loopback.
type cluster struct{ *localcluster.Cluster }

// startCluster starts the programs in bin, with their state in dir. The caller must call Down,
// even after an error.
func startCluster(ctx context.Context, bin, dir string) (cluster, error) {
	cfg := localcluster.Config{
		Name: "demo", Bin: bin, Dir: dir, Web: true,
		Agents: map[string]string{"east-1": "east", routerNode: "east", "west-1": "west", "west-2": "west"},
		WrapAgent: func(node string, args []string) ([]string, error) {
			return local.Under(filepath.Join(dir, node), args), nil
		},
	}
	c, err := localcluster.Up(ctx, cfg)
	return cluster{c}, err
}

// shopProgram returns the path of the example service.
func shopProgram(bin string) string { return filepath.Join(bin, "shop") }

// groupSpec returns the spec of a group whose router listens on the given address.
func groupSpec(template, id, program, listen string, autonomy forestall.Autonomy) string {
	return strings.NewReplacer("${id}", id, "${program}", strconv.Quote(program), "${listen}", listen,
		"${router}", routerNode, "${autonomy}", string(autonomy), "${soak}", soak.String()).Replace(template)
}

// service is a running group and its client.
type service struct {
	client
	url   string
	first *forestallpb.Resource // the instance that was started first
}

// startService creates a group and waits until it responds through its router.
func (c cluster) startService(ctx context.Context, template, id string, autonomy forestall.Autonomy) (*service, error) {
	listen, err := local.Ports(1)
	if err != nil {
		return nil, err
	}
	s := &service{url: "http://" + listen[0] + "/items/stock-00007"}
	if s.first, err = c.Apply(ctx, groupSpec(template, id, shopProgram(c.Bin), listen[0], autonomy)); err != nil {
		return nil, err
	}
	return s, local.Until(ctx, stepTimeout, "response from "+id, func(context.Context) (bool, error) { return get(s.url), nil })
}

// leak makes an instance leak memory, so that it reaches its limit after the given time.
func (c cluster) leak(ctx context.Context, r *forestallpb.Resource, until time.Duration) error {
	cmd := exec.CommandContext(ctx, shopProgram(c.Bin), "inject", "--target", r.GetAddress(), "--fault", "memory-leak", "--seconds", fmt.Sprint(until.Seconds()))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("start the leak in %s: %w: %s", r.GetId(), err, out)
	}
	return nil
}

// killHost kills every process of a node. The agent goes first, so that it cannot report anything.
func (c cluster) killHost(node string) {
	c.Agents[node].Kill()
	local.Sweep(filepath.Join(c.Dir, node))
}

// await polls a group until find returns true.
func (c cluster) await(ctx context.Context, what, group string, find func(*forestallpb.GetGroupResponse) bool) error {
	return local.Until(ctx, stepTimeout, what, func(ctx context.Context) (bool, error) {
		g, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: group})
		if err != nil {
			return false, err
		}
		if find(g) {
			return true, nil
		}
		return false, fmt.Errorf("latest decision: %s", g.GetDecision().GetReason())
	})
}
