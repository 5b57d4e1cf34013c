package redis

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/standalone"
	"github.com/forestall/forestall/internal/db/resp"
)

// revertsAdoption reports whether Deprovision must leave the server running, because its
// adoption was refused, is incomplete or is being rolled back.
func revertsAdoption(ref drivers.Ref) bool {
	r, err := stateFile.Read(dirOf(ref.Dir).Place)
	if r.Adopted == nil {
		return err == nil && adoptionRefused(ref, r)
	}
	return r.adoptionPending() || ref.Role == forestall.RoleNone
}

// adoptionRefused reports whether the resource of an adopting group has no server.
func adoptionRefused(ref drivers.Ref, r record) bool {
	return ref.Spec.Redis != nil && ref.Spec.Redis.Adopt != nil && r.Adopted == nil && !r.OwnData
}

// releaseAdopted returns an adopted server to the operator. It keeps running.
func (d *Driver) releaseAdopted(ctx context.Context, ref drivers.Ref, p resourceDir, r record, encryption string) (string, error) {
	if err := replaceWriteBlock(r.Adopted.Config, releasedDirectives(ref, r, encryption)); err != nil {
		return "", err
	}
	message := "the server keeps its role when restarted with " + r.Adopted.Config
	if r.Fenced {
		message = "the former primary stays read-only until you remove Forestall's lines from " + r.Adopted.Config
	}
	q, runs := p.server()
	if runs && !r.Fenced {
		if err := restoreServer(ctx, ref, r); err != nil { // an unresponsive server must not block a release
			message += "; restart it to restore its users and replication login: " + err.Error()
		}
	}
	supervision, err := handOver(ctx, ref, p, r)
	if err != nil {
		return "", err
	}
	message = supervision + "; " + message
	d.forget(ref, p)
	if runs && q.Bears(p.Marker()) { // it still uses the resource's directory
		if standalone.UnitOf(ctx, q.PID) == "" {
			message += fmt.Sprintf("; stop process %d before you start its service", q.PID)
		}
		return message, stateFile.Remove(p.Place)
	}
	return message, stateFile.Remove(p.Place, p.Data(), p.Drill().String(), p.Run(), p.Conf(), p.Log())
}

// releasedDirectives returns the lines that the operator's redis.conf needs so that a restart
// keeps the server's present role and loads its present data.
func releasedDirectives(ref drivers.Ref, r record, encryption string) string {
	lines := encryption
	switch {
	case r.adoptionPending():
		return ""
	case r.Source == r.Adopted.Source && (r.Writer || r.Via == "") || r.Fenced:
	case r.Writer:
		lines += "replicaof no one\n"
	default:
		host, port, _ := net.SplitHostPort(cmp.Or(r.Via, r.Source)) // join has connected to it
		lines += fmt.Sprintf("replicaof %s %s\n", strconv.Quote(host), port)
	}
	if now := appendOnly(ref); now != r.Adopted.Settings["appendonly"] {
		lines += "appendonly " + now + "\n"
	}
	if lines != "" {
		lines = "\n# Changed while Forestall managed this server.\n" + lines
	}
	if r.Fenced {
		lines += operatorBlock
	}
	return lines
}

// restoreServer gives the users their former commands, unless the spec has changed their rules.
// It also lets another tool promote the server.
func restoreServer(ctx context.Context, ref drivers.Ref, r record) error {
	ctx, cancel := context.WithTimeout(ctx, 5*queryTimeout)
	defer cancel()
	c, err := loginAsAdministrator(ctx, ref.Spec.Redis, r.Address(ref.Host))
	if err != nil {
		return err
	}
	defer c.Close()
	commands := [][]string{{"CONFIG", "SET", minReplicas, wantedMinReplicas(ref)}, allowRoleCommands(), {"ACL", "DELUSER", agentUser, tailUser}}
	for _, u := range declaredUsers(ref.Spec.Redis) {
		if before := r.Adopted.Users[u.Name]; before.Declared == u.Rules {
			commands = append(commands, append([]string{"ACL", "SETUSER", u.Name}, strings.Fields(before.Commands)...))
		}
	}
	if err := run(ctx, c, commands...); err != nil {
		return err
	}
	if err := restoreReplicationLogin(ctx, ref, r, c); err != nil {
		return err
	}
	// After a completed adoption, replicas may be logged in as adminUser.
	if _, existed := r.Adopted.Users[adminUser]; !existed && r.adoptionPending() {
		return run(ctx, c, []string{"ACL", "DELUSER", adminUser})
	}
	return nil
}

// restoreReplicationLogin restores masteruser and masterauth, unless the server's source would
// reject them because Forestall created it.
func restoreReplicationLogin(ctx context.Context, ref drivers.Ref, r record, c *resp.Conn) error {
	former := r.Adopted.Settings["masteruser"]
	name := cmp.Or(former, "default")
	if r.Source != "" {
		if source, err := dialAdopted(ctx, ref, r.Source); err == nil {
			defer source.Close()
			if !permits(ctx, source, name, "PSYNC", "?", "-1") {
				return nil
			}
		}
	}
	for _, u := range declaredUsers(ref.Spec.Redis) {
		if u.Name != name {
			continue
		}
		secret, err := password(u.PasswordFile)
		if err != nil {
			return err
		}
		return run(ctx, c, []string{"CONFIG", "SET", "masteruser", former, "masterauth", secret})
	}
	return nil
}
