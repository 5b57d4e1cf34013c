package redis

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/lazyregexp"
)

// agentUser is the account with which the local agent installs a changed
// redis.password_file. A spec cannot declare this name.
const agentUser = "forestall/agent"

var passwordHash = lazyregexp.New(`#[0-9a-f]{64}`)

// roleCommands returns the ACL rules that deny (sign "-") or allow the commands that turn a primary into a replica.
// Operators log in as adminUser, and one such command would replace the data of the primary and of all its replicas.
func roleCommands(sign string) []string {
	return []string{sign + "failover", sign + "slaveof", sign + "replicaof"}
}

// allowRoleCommands returns the command that lifts that restriction.
func allowRoleCommands() []string {
	return append([]string{"ACL", "SETUSER", adminUser}, roleCommands("+")...)
}

// replicaOf returns the commands with which the driver itself runs REPLICAOF. After an interruption, the next
// reload restores the restriction.
func replicaOf(host, port string) [][]string {
	return [][]string{{"ACL", "SETUSER", adminUser, "+replicaof"}, {"REPLICAOF", host, port}, {"ACL", "SETUSER", adminUser, "-replicaof"}}
}

// users returns the ACL rules of every user by name. They contain only hashes of
// the passwords.
func users(spec *forestall.RedisSpec, r record) (map[string][]string, error) {
	admin := func(secret string) []string { // CONFIG REWRITE would remove the start-up write block
		return []string{"on", "#" + hash(secret), "~*", "&*", "+@all", "-config|rewrite"}
	}
	secret, err := password(spec.PasswordFile)
	if err != nil {
		return nil, fmt.Errorf("redis.password_file: %w", err)
	}
	all := map[string][]string{adminUser: admin(secret), "default": {"off", "-@all"}}
	if !r.Released {
		all[adminUser] = append(all[adminUser], roleCommands("-")...)
	}
	if r.AgentPassword != "" {
		all[agentUser] = admin(r.AgentPassword)
	}
	for _, u := range declaredUsers(spec) {
		passwords, err := passwordRules(u.PasswordFile)
		if err != nil {
			return nil, fmt.Errorf("redis user %s: %w", u.Name, err)
		}
		rules := slices.Concat([]string{"on"}, passwords, strings.Fields(u.Rules))
		if !slices.Contains(strings.Fields(strings.ToLower(u.Rules)), "+function|load") {
			rules = append(rules, "-function|load") // it can replace the library that holds the timeline
		}
		for _, command := range forestall.RedisReservedCommands() {
			rules = append(rules, "-"+command)
		}
		if r.Released && r.Adopted == nil && u.Name == "default" && spec.ClientPasswordFile != "" { // see liftRestrictions
			rules = append(rules, "+@all")
		}
		if r.Adopted != nil && r.Adopted.Users[u.Name].Replicates {
			rules = append(rules, "+psync", "+sync", "+replconf")
		}
		all[u.Name] = rules
	}
	return all, nil
}

// declaredUsers returns the users for applications.
func declaredUsers(spec *forestall.RedisSpec) []forestall.RedisUser {
	declared := slices.Clone(spec.Users)
	if spec.ClientPasswordFile != "" {
		declared = append(declared, forestall.RedisUser{Name: "default", PasswordFile: spec.ClientPasswordFile, Rules: "~* &* +@all +function|load"})
	}
	return declared
}

// userLine returns the arguments of a user directive in redis.conf.
func userLine(name string, rules []string) string {
	words := []string{name}
	for _, rule := range rules {
		words = append(words, strconv.Quote(rule))
	}
	return strings.Join(words, " ")
}

// applyUsers sets every user on a running server, and deletes those that only the
// previous configuration declared. Connections of the remaining users stay open.
func applyUsers(ctx context.Context, ref drivers.Ref, r record, c *resp.Conn, previous string) error {
	all, err := users(ref.Spec.Redis, r)
	if err != nil {
		return err
	}
	secret, err := password(ref.Spec.Redis.PasswordFile)
	if err != nil {
		return err
	}
	s, err := queryState(ctx, c)
	if err != nil {
		return err
	}
	var commands [][]string
	if s.login == adminUser || strings.HasPrefix(s.login, replicationUser) {
		commands = append(commands, []string{"CONFIG", "SET", "masterauth", secret})
	}
	if s.writer && r.Writer {
		commands = append(commands, setReplicationUser(replicationUser+s.run, secret))
	}
	for name, rules := range all {
		commands = append(commands, append([]string{"ACL", "SETUSER", name, "reset"}, rules...))
	}
	for line := range strings.Lines(previous) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == "user" && all[f[1]] == nil {
			commands = append(commands, []string{"ACL", "DELUSER", f[1]})
		}
	}
	return run(ctx, c, commands...)
}

// restoreUsers undoes changes to the spec's and Forestall's users on the running server, as by ACL SETUSER,
// ACL LOAD or CONFIG SET requirepass. Such a change reaches no replica, and can lock the agents out.
func (d *Driver) restoreUsers(ctx context.Context, ref drivers.Ref, p resourceDir, r record) error {
	ctx, cancel := context.WithTimeout(ctx, 2*queryTimeout)
	defer cancel()
	c, err := dialLocal(ctx, ref, p, agentUser, r.AgentPassword) // operators use adminUser, and are more likely to change it
	if resp.Kind(err) == "WRONGPASS" {                           // ACL LOAD also gives an adopted server's users their former rights
		if err = createAdmin(ctx, ref, r); err == nil {
			c, err = connectLocal(ctx, ref, p)
		}
	}
	if err != nil {
		return err
	}
	defer c.Close()
	before, err := listUsers(ctx, c)
	if err != nil {
		return err
	}
	if err := applyUsers(ctx, ref, r, c, ""); err != nil {
		return err
	}
	after, err := listUsers(ctx, c)
	if err == nil && before != after {
		d.cfg.Log.Warn("restored users that were changed on the server; change them in the group spec instead", "group", ref.Group, "resource", ref.Resource)
	}
	return err
}

// listUsers returns the rules of the server's users, except those that the agents create as needed.
func listUsers(ctx context.Context, c *resp.Conn) (string, error) {
	reply, err := c.Do(ctx, "ACL", "LIST")
	lines, _ := reply.([]any)
	lines = slices.DeleteFunc(lines, func(line any) bool { return strings.HasPrefix(fmt.Sprint(line), "user "+adminUser+"/") })
	return strings.ReplaceAll(fmt.Sprint(lines), " sanitize-payload", ""), err // the rule reset adds this flag
}
