package automation

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/operation"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
)

// planDrain are the moves that take all work away from a part of the fleet. What
// has nowhere to go is an error before anything is begun.
func planDrain(ctx context.Context, env *cli.Env, c *client.Client, scope, name, reason string) (moves []*forestallpb.StartOperationRequest, err error) {
	if scope == "fleet" || scope == "group" {
		return nil, cli.Usagef("--drain does not apply to %s; use it with environment, node or resource", strings.TrimSpace("the "+scope+" "+name))
	}
	in := func(r *forestallpb.Resource) bool {
		return name == map[string]string{"environment": r.GetEnvironment(), "node": r.GetNode(), "resource": r.GetId()}[scope]
	}
	var groups []*forestallpb.Group
	if err := query.Pages(func(token string) (next string, err error) {
		err = env.WithTimeout(ctx, func(ctx context.Context) error {
			r, err := c.ListGroups(ctx, &forestallpb.ListGroupsRequest{PageToken: token})
			groups, next = append(groups, r.GetGroups()...), r.GetNextPageToken()
			return err
		})
		return next, err
	}); err != nil {
		return nil, err
	}
	var stuck []string
	for _, g := range groups {
		for _, r := range g.GetResources() {
			if !query.IsActive(r) || !in(r) {
				continue
			}
			move, why, err := findMove(ctx, env, c, g, r, in, reason)
			switch {
			case err != nil:
				return nil, err
			case move == nil:
				stuck = append(stuck, fmt.Sprintf("%s of group %s: %s", r.GetId(), g.GetSpec().GetId(), why))
			default:
				moves = append(moves, move)
			}
		}
	}
	if len(stuck) > 0 {
		return nil, cli.WithHint(cli.WouldBeRefused(strings.Join(stuck, "; ")), "add a standby with forestall group standby add GROUP --environment ENVIRONMENT, or omit --drain")
	}
	return moves, nil
}

// findMove is the move of r, and of nothing that need not leave, to the first
// standby outside that would be let; nil, and why not, where there is none.
func findMove(ctx context.Context, env *cli.Env, c *client.Client, g *forestallpb.Group, r *forestallpb.Resource, inside func(*forestallpb.Resource) bool, reason string) (*forestallpb.StartOperationRequest, string, error) {
	why := "it has no standby elsewhere"
	moves := migrations(g, r, inside)
	for _, to := range g.GetResources() {
		if forestall.Role(to.GetRole()) == forestall.RoleStandby && !inside(to) {
			moves = append(moves, &forestallpb.StartOperationRequest{Kind: string(forestall.Switchover), Destination: to.GetId(), Alone: true})
		}
	}
	for _, move := range moves {
		move.Group, move.Source, move.Reason = g.GetSpec().GetId(), r.GetId(), "drained: "+reason
		try := proto.CloneOf(move)
		try.ValidateOnly, try.RequestId = true, rand.Text()
		err := env.WithTimeout(ctx, func(ctx context.Context) error {
			answer, err := c.StartOperation(ctx, try)
			if err == nil && answer.GetRefusal() != "" {
				err = cli.WouldBeRefused(answer.GetRefusal())
			}
			return err
		})
		switch {
		case err == nil:
			return move, "", nil
		case !errors.Is(err, forestall.ErrRefused):
			return nil, "", err
		}
		why = cmp.Or(move.GetDestination(), "live migration") + ": " + err.Error()
	}
	return nil, why, nil
}

// migrations returns the requests that would move r out of a drained scope, best first.
// There are none unless r is a VM.
func migrations(g *forestallpb.Group, r *forestallpb.Resource, inside func(*forestallpb.Resource) bool) (all []*forestallpb.StartOperationRequest) {
	if r.GetVm() == nil {
		return nil
	}
	spec, environments := g.GetSpec(), []string{""}
	if inside(&forestallpb.Resource{Environment: r.GetEnvironment()}) {
		environments = append([]string{spec.GetHome()}, spec.GetLibvirt().GetMigration().GetEnvironments()...)
		for _, rule := range spec.GetStandbys() {
			environments = append(environments, rule.GetEnvironment())
		}
	}
	for _, env := range environments {
		if env != r.GetEnvironment() {
			all = append(all, &forestallpb.StartOperationRequest{Kind: string(forestall.Migrate), Environment: env})
		}
	}
	return all
}

// runMoves starts one operation after the other and stays with each to its end.
func runMoves(ctx context.Context, env *cli.Env, c *client.Client, moves []*forestallpb.StartOperationRequest, after string) error {
	for _, m := range moves {
		m.RequestId = rand.Text()
		var id string
		err := env.WithTimeout(ctx, func(ctx context.Context) error {
			answer, err := c.StartOperation(ctx, m)
			id = answer.GetOperation().GetId()
			return err
		})
		if err == nil {
			err = operation.Attach(ctx, env, c, id)
		}
		if err != nil {
			return cli.WithHint(fmt.Errorf("group %s was not moved from %s: %w", m.GetGroup(), m.GetSource(), err), after)
		}
	}
	return nil
}
