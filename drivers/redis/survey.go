package redis

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/logfile"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/redislogin"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/host/procset"
)

// Preflight returns the problems that block the adoption of the server that spec lists for node,
// each with its remedy. It must run on that node, whose address is host. It does not change the
// server.
func (d *Driver) Preflight(ctx context.Context, spec forestall.GroupSpec, node forestall.NodeID, host string) ([]string, error) {
	if err := d.Check(spec); err != nil {
		return nil, err
	}
	var listed []forestall.RedisAdoptSpec
	if spec.Redis.Adopt != nil {
		listed = append(append(listed, *spec.Redis.Adopt), spec.Redis.AdoptReplicas...)
	}
	i := slices.IndexFunc(listed, func(a forestall.RedisAdoptSpec) bool { return a.Node == node })
	if i < 0 {
		return nil, fmt.Errorf("node %s is not in redis.adopt or redis.adopt_replicas: %w", node, forestall.ErrInvalid)
	}
	dir, err := os.MkdirTemp("", "forestall-preflight-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	if err := errors.Join(os.Chmod(dir, 0o711), checkCertificates(spec.Redis)); err != nil {
		return nil, err
	}
	_, problems, err := d.survey(ctx, drivers.Ref{Group: spec.ID, Resource: "preflight", Spec: spec, Dir: dir, Host: host}, listed[i], i > 0)
	return problems, err
}

// inspection collects the results of the checks before an adoption.
type inspection struct {
	ref      drivers.Ref
	server   *resp.Conn
	found    adopted
	problems []string
	err      error // of the first query that failed
}

func (in *inspection) block(format string, args ...any) {
	in.problems = append(in.problems, fmt.Sprintf(format, args...))
}

// query runs a command. It returns nil once a query has failed.
func (in *inspection) query(ctx context.Context, c *resp.Conn, args ...string) (reply any) {
	if in.err == nil {
		reply, in.err = c.Do(ctx, args...)
	}
	return reply
}

func asText(reply any) string { s, _ := reply.(string); return s }
func asList(reply any) []any  { list, _ := reply.([]any); return list }

// asMap converts a reply that alternates names and values.
func asMap(reply any) map[string]any {
	all := map[string]any{}
	for list := asList(reply); len(list) >= 2; list = list[2:] {
		all[asText(list[0])] = list[1]
	}
	return all
}

// survey examines the server to adopt without changing it.
func (d *Driver) survey(ctx context.Context, ref drivers.Ref, target forestall.RedisAdoptSpec, replica bool) (adopted, []string, error) {
	q, others, err := findServer(target)
	if err != nil {
		return adopted{}, []string{err.Error()}, nil
	}
	in := inspection{ref: ref, found: adopted{
		Data: q.Directory(), Config: target.ConfigFile, Host: ref.Host, PID: q.PID, Start: q.Start, Source: ref.Source,
		Settings: map[string]string{}, Users: map[string]adoptedUser{}, Output: logfile.Redirected(q.PID, 1),
	}}
	in.checkProcess(q, others)
	in.checkSupervisor(ctx, q)
	in.checkFiles()
	if in.server, err = loginAsAdministrator(ctx, ref.Spec.Redis, owned.Address(ref.Host, target.Port)); err != nil {
		return in.found, append(in.problems, err.Error()), nil
	}
	defer in.server.Close()
	info := resp.Info(asText(in.query(ctx, in.server, "INFO")))
	in.checkServer(ctx, info)
	in.checkRole(ctx, info, replica)
	in.checkClients(ctx)
	err = d.withTestServer(ctx, ref, func(model *resp.Conn) error {
		in.checkSettings(ctx, model)
		in.checkModules(ctx, model)
		in.checkUsers(ctx, model)
		return in.err
	})
	return in.found, in.problems, err
}

// loginAsAdministrator connects to a local server as the first user in the spec that may
// administer it.
func loginAsAdministrator(ctx context.Context, spec *forestall.RedisSpec, address string) (*resp.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*queryTimeout)
	defer cancel()
	for _, u := range append([]forestall.RedisUser{{Name: adminUser, PasswordFile: spec.PasswordFile}}, declaredUsers(spec)...) {
		secret, err := password(u.PasswordFile)
		if err != nil {
			return nil, fmt.Errorf("redis user %s: %w", u.Name, err)
		}
		c, err := redislogin.DialLocal(ctx, spec.TLS, address, u.Name, secret)
		if resp.Kind(err) == "WRONGPASS" {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("cannot connect to %s (%w): the server must bind that address, and use TLS exactly if redis.tls is set", address, err)
		}
		if permits(ctx, c, u.Name, "ACL", "SETUSER", adminUser) && permits(ctx, c, u.Name, "CONFIG", "GET", "dir") {
			return c, nil
		}
		c.Close()
	}
	return nil, errors.New("no user in the spec can run CONFIG and ACL DRYRUN, which needs Redis 7: put the requirepass password in redis.client_password_file, " +
		"or create the user forestall with all rights and the password in redis.password_file")
}

func permits(ctx context.Context, c *resp.Conn, user string, command ...string) bool {
	reply, _ := c.Do(ctx, append([]string{"ACL", "DRYRUN", user}, command...)...)
	return reply == "OK"
}

func (in *inspection) checkServer(ctx context.Context, info map[string]string) {
	if info["process_id"] != strconv.Itoa(in.found.PID) {
		in.block("the server that responds is not local process %d, so it could not be fenced: run it outside a container", in.found.PID)
	}
	if file := info["config_file"]; file == "" || procset.Resolved(file) != procset.Resolved(in.found.Config) {
		in.block("the server was started with the configuration file %q, not %s: correct config_file", file, in.found.Config)
	}
	if info["cluster_enabled"] == "1" {
		in.block("Redis Cluster is not supported")
	}
	if info["loading"] == "1" {
		in.block("the server is loading its data: retry when it has finished")
	}
	if info["rdb_last_bgsave_status"] != "ok" || info["aof_last_write_status"] != "ok" {
		in.block("the server cannot save its data: see its log")
	}
	for _, name := range []string{"REPLICAOF", "FUNCTION", "SAVE", "BGSAVE", "PUBLISH"} {
		if slices.Contains(asList(in.query(ctx, in.server, "COMMAND", "INFO", name)), nil) {
			in.block("the command %s is renamed: restart the server without that rename-command", name)
		}
	}
}

func (in *inspection) checkRole(ctx context.Context, info map[string]string, replica bool) {
	switch primary := info["role"] == "master"; {
	case !replica && !primary:
		in.block("the server is a replica of %s: name the current primary in redis.adopt", info["master_host"])
	case replica && primary:
		in.block("the server is a primary, and replicating would erase its data: remove it from redis.adopt_replicas")
	case replica && info["master_link_status"] != "up":
		in.block("the replica is not connected to its primary: repair replication, or stop it and remove it from redis.adopt_replicas")
	case in.ref.Source != "":
		source, err := dialAdopted(ctx, in.ref, in.ref.Source)
		if err != nil {
			in.block("cannot log in to the primary %s (%v): use the same redis.password_file on all nodes", in.ref.Source, err)
			return
		}
		defer source.Close()
		if resp.Info(asText(in.query(ctx, source, "INFO", "replication")))["master_replid"] != info["master_replid"] {
			in.block("the server replicates from a primary other than %s: remove it from redis.adopt_replicas", in.ref.Source)
		}
	}
}

// checkClients looks for Sentinels, and for clients that could not reconnect after a restart.
func (in *inspection) checkClients(ctx context.Context) {
	const channel = "__sentinel__:hello"
	if n, _ := asMap(in.query(ctx, in.server, "PUBSUB", "NUMSUB", channel))[channel].(int64); n > 0 {
		in.block("Sentinel still monitors the server (%d connected): stop and disable every Sentinel, or run SENTINEL REMOVE on each", n)
	}
	for field := range strings.FieldsSeq(asText(in.query(ctx, in.server, "CLIENT", "LIST"))) {
		if strings.HasPrefix(field, "flags=") && strings.Contains(field, "U") {
			in.block("a client uses the server's Unix socket, which does not follow a move: connect it over TCP")
			return
		}
	}
}
