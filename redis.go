package forestall

import (
	"fmt"
	"math"
	"strings"
	"time"
)

// RedisSpec tells driver redis how to run one Redis server. Secrets are never
// in it: it names the files that have them.
type RedisSpec struct {
	Server string `json:"server,omitempty"` // the program; default /usr/bin/redis-server
	// OSUser runs the server. Default: redis where the agent is root, else the
	// agent's own user.
	OSUser string `json:"os_user,omitempty"`
	Port   int    `json:"port,omitempty"` // 0: the agent chooses a free one
	// PasswordFile has the password of user forestall, by which Forestall moves,
	// watches and replicates; ClientPasswordFile that of the applications, which
	// are user default and may do all but what changes roles. On each node: one line.
	PasswordFile       string `json:"password_file,omitempty"`
	ClientPasswordFile string `json:"client_password_file,omitempty"`
	// Settings are lines of redis.conf; what Forestall itself must decide is refused.
	Settings  map[string]string `json:"settings,omitempty"`
	MaxLag    Bytes             `json:"max_lag,omitempty"`    // of a standby that counts as ready; default 1MiB
	StopGrace Duration          `json:"stop_grace,omitempty"` // of a graceful stop before SIGKILL; default 10s
	// RequireSync is refused: Redis cannot keep it (drivers/redis/DESIGN.md).
	RequireSync bool `json:"require_sync,omitempty"`
	// Users are ACL users for applications. They are created on every server of the
	// group, so they survive a move. Default: none.
	Users []RedisUser `json:"users,omitempty"`
}

// RedisNoSync is why.
const RedisNoSync = "leave it out: Redis acknowledges a write before any replica has it, and WAIT only counts afterwards who got it, so a failover can lose an acknowledged write"

func (r *RedisSpec) withDefaults() *RedisSpec {
	if r == nil {
		return nil
	}
	d := *r
	def(&d.Server, "/usr/bin/redis-server")
	def(&d.MaxLag, 1<<20)
	def(&d.StopGrace, Duration(10*time.Second))
	return &d
}

// redisOwn are the settings that decide who may write, where the data is and who
// may reach it: the driver's, not the user's.
var redisOwn = []string{
	"aclfile", "appenddirname", "appendfilename", "bind", "cluster-enabled", "daemonize", "dbfilename", "dir", "include", "logfile", "masterauth", "masteruser",
	"pidfile", "port", "primaryauth", "primaryuser", "protected-mode", "rename-command", "replica-announce-ip", "replica-announce-port", "replica-read-only", "replica-serve-stale-data", "replicaof",
	"requirepass", "set-proc-title", "slave-read-only", "slave-serve-stale-data", "slaveof", "supervised", "tls-port", "unixsocket", "unixsocketperm", "user",
}

func (s GroupSpec) validateRedis(f *faults) {
	r := s.Redis
	if !s.section(f, "redis", r != nil) {
		return
	}
	if s.WriterPolicy != Single {
		f.add("writer_policy", s.WriterPolicy, "use single: one Redis server writes, the others follow it")
	}
	if r.RequireSync {
		f.add("redis.require_sync", r.RequireSync, RedisNoSync)
	}
	f.within("redis.port", r.Port, 0, 65535)
	if !strings.HasPrefix(r.Server, "/") {
		f.add("redis.server", r.Server, "use an absolute path")
	}
	if !strings.HasPrefix(r.PasswordFile, "/") {
		f.add("redis.password_file", r.PasswordFile, "name the file, by its absolute path, that has the password of user forestall")
	}
	if r.ClientPasswordFile != "" && (!strings.HasPrefix(r.ClientPasswordFile, "/") || r.ClientPasswordFile == r.PasswordFile) {
		f.add("redis.client_password_file", r.ClientPasswordFile, "use an absolute path, of another file than redis.password_file")
	}
	r.validateUsers(f)
	f.settings("redis.settings.", r.Settings, redisOwn, func(name string) string {
		if PlainRole(strings.ReplaceAll(strings.ToLower(name), "-", "_")) {
			return ""
		}
		return "a-z, 0-9 and '-'"
	})
	for i, rule := range s.Standbys {
		if rule.Tier != Hot {
			f.add(fmt.Sprintf("standbys[%d].tier", i), rule.Tier, "use hot: a Redis replica that is stopped falls behind, and must be copied anew")
		}
	}
	f.amount("redis.max_lag", r.MaxLag, 1, math.MaxInt64)
	f.span("redis.stop_grace", r.StopGrace, time.Millisecond, time.Hour)
}
