// Package query has the API reads and the predicates on API objects that several commands use. It
// prints nothing.
package query

import (
	"context"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

// Pages calls next with the token of each page, until next fails or returns no token.
func Pages(next func(token string) (string, error)) error {
	for token := ""; ; {
		t, err := next(token)
		if err != nil || t == "" {
			return err
		}
		token = t
	}
}

// CheckGroup returns an error if group is not empty and does not exist.
func CheckGroup(ctx context.Context, c *client.Client, group string) error {
	if group == "" {
		return nil
	}
	_, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: group})
	return err
}

// IsActive reports whether r serves traffic or is the writer.
func IsActive(r *forestallpb.Resource) bool {
	role := forestall.Role(r.GetRole())
	return role == forestall.RoleServing || role == forestall.RoleWriter
}

// IsRoutine reports whether the planner had no reason to act. The guards of such a decision
// belong to a hypothetical move, so their failures are not a problem.
func IsRoutine(d *forestallpb.Decision) bool { return d.GetClass() == "steady" }

// IsDrill reports whether d starts a drill or waits to start one.
func IsDrill(d *forestallpb.Decision) bool { return d.GetClass() == "drill" }

// Groups returns all pages of the list of groups.
func Groups(ctx context.Context, env *cli.Env, c *client.Client) (*forestallpb.ListGroupsResponse, error) {
	all := &forestallpb.ListGroupsResponse{}
	err := Pages(func(token string) (string, error) {
		r, err := c.ListGroups(ctx, &forestallpb.ListGroupsRequest{PageToken: token, Consistency: env.Consistency})
		all.Groups, all.Index = append(all.Groups, r.GetGroups()...), r.GetIndex()
		return r.GetNextPageToken(), err
	})
	return all, err
}
