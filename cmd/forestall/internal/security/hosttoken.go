package security

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

func createHostToken(ctx context.Context, env *cli.Env, c *client.Client, hosts int32, environment string, ttl time.Duration) error {
	r, err := c.HostAdmission.CreateHostToken(ctx, &forestallpb.CreateHostTokenRequest{Hosts: hosts, Environment: environment, Ttl: durationpb.New(ttl), RequestId: rand.Text()})
	if err != nil {
		return err
	}
	fmt.Fprintf(env.Err, "%s It is not shown again. Use it with: %s\n", DescribeHostToken(r), JoinCommand("TOKEN"))
	return env.Show(r, func(w io.Writer) { fmt.Fprintln(w, r.GetSecret()) })
}

// DescribeHostToken returns sentences about what a new host token admits.
func DescribeHostToken(r *forestallpb.CreateHostTokenResponse) string {
	text := fmt.Sprintf("The token admits %s until %s", format.Count(int(r.GetHosts()), "host"), format.Timestamp(r.GetToken().GetExpiresAt()))
	if n := int(r.GetServers()); n > 0 {
		text += fmt.Sprintf(", and gives admin access to the %s that it adds", format.Count(n, "server"))
	}
	return text + "."
}

// JoinCommand returns the shell command with which a host uses a host token. echo is built into the shell,
// so the token is not in the process list.
func JoinCommand(token string) string {
	if strings.Contains(token, "[") { // an IPv6 address
		token = "'" + token + "'"
	}
	return "echo " + token + " | forestall join"
}
