package apply

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// Connection describes how clients reach a group.
type Connection struct {
	Addresses []string `json:"addresses"`         // of the routers, as host:port
	Command   string   `json:"connect,omitempty"` // a shell command that connects, for a database
	where     string   // on which hosts the addresses work, if not on all
}

// ConnectionOf returns the Connection of a served group. It is empty if the group has no router.
func ConnectionOf(ctx context.Context, c *client.Client, g *forestallpb.Group) Connection {
	out := Connection{Addresses: []string{}}
	spec, err := convert.Record[forestall.GroupSpec](g.GetSpec())
	host, port, unset := net.SplitHostPort(g.GetSpec().GetListen().GetAddress())
	if err != nil || unset != nil {
		return out
	}
	var hosts []string
	switch ip, _ := netip.ParseAddr(host); {
	case host == "" || ip.IsUnspecified():
		nodes, _ := c.ListNodes(ctx, &forestallpb.ListNodesRequest{}) // without them, the loopback address still works
		for _, n := range nodes.GetNodes() {
			if slices.Contains(g.GetOfferedBy(), n.GetId()) && !slices.Contains(hosts, n.GetAddress()) && len(hosts) < 3 {
				hosts = append(hosts, n.GetAddress())
			}
		}
		host = "127.0.0.1"
	case host != "localhost" && !ip.IsLoopback():
		hosts = []string{host}
	}
	if len(hosts) == 0 {
		hosts, out.where = []string{host}, " on "+cmp.Or(strings.Join(g.GetSpec().GetListen().GetNodes(), " or "), "any host with an agent")
	}
	for _, h := range hosts {
		out.Addresses = append(out.Addresses, net.JoinHostPort(h, port))
	}
	out.Command = clientCommand(spec, hosts, port)
	return out
}

// Draw prints c.
func (c Connection) Draw(w io.Writer) {
	if len(c.Addresses) > 0 {
		fmt.Fprintln(w, format.EscapeControls("Clients connect to "+strings.Join(c.Addresses, " or ")+c.where+".", ""))
	}
	if c.Command != "" {
		fmt.Fprintf(w, "To connect:\n    %s\n", format.EscapeControls(c.Command, ""))
	}
}

// clientCommand returns a command that logs in to a database's account for applications, or "" if it has none.
// The command reads the password, so that the output does not contain it.
func clientCommand(spec forestall.GroupSpec, hosts []string, port string) string {
	account, exists := spec.ClientAccount()
	if !exists {
		return ""
	}
	password := `"$(sudo cat ` + ShellWord(account.PasswordFile) + `)"`
	if name, generated := forestall.SecretName(account.PasswordFile); generated {
		password = `"$(forestall secret show ` + ShellWord(string(spec.ID)) + " " + ShellWord(name) + `)"`
	}
	host, user, database := ShellWord(hosts[0]), ShellWord(account.User), ShellWord(account.Database)
	switch port = ShellWord(port); {
	case spec.Postgres != nil: // libpq tries the hosts in turn
		mode := format.If(spec.Listen.TLS == forestall.TLSTerminate, " PGSSLMODE=require")
		return fmt.Sprintf("PGPASSWORD=%s%s psql -h %s -p %s -U %s -d %s", password, mode, ShellWord(strings.Join(hosts, ",")), port, user, database)
	case spec.MySQL != nil:
		program := cmp.Or(format.If(strings.HasSuffix(spec.MySQL.Server, "mariadbd"), "mariadb"), "mysql")
		program += format.If(program == "mariadb" && spec.MySQL.TLS == forestall.TLSIssued, " --ssl") // the default only since 10.10
		return fmt.Sprintf("MYSQL_PWD=%s %s --protocol tcp -h %s -P %s -u %s -D %s", password, program, host, port, user, database)
	case spec.Redis != nil:
		program := cmp.Or(format.If(strings.HasSuffix(spec.Redis.Server, "valkey-server"), "valkey-cli"), "redis-cli")
		if tls := spec.Redis.TLS; tls != nil {
			program += " --tls --cacert " + ShellWord(tls.CAFile) + " --cert " + ShellWord(tls.CertFile) + " --key " + ShellWord(tls.KeyFile)
		}
		return fmt.Sprintf("REDISCLI_AUTH=%s %s -h %s -p %s", password, program, host, port)
	}
	return ""
}

var plainWord = regexp.MustCompile(`^[\w@%+:,./-]+$`)

// ShellWord quotes text for a POSIX shell, if that is necessary.
func ShellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
}
