package forestall

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"
)

var redisDriver = driverEntry{
	Capabilities:      Capabilities{Driver: "redis", Kinds: []Kind{Database}, HoldsData: true, Fenceable: true, SingleThreaded: true, StandbysResync: true},
	present:           func(s GroupSpec) bool { return s.Redis != nil },
	sectionHint:       "with at least redis.password_file",
	wrongDriverRemedy: "use redis, or remove the redis section",
	defaults:          func(s GroupSpec) GroupSpec { s.Redis = s.Redis.withDefaults(); return s },
	validate:          GroupSpec.validateRedis,
	configure:         GroupSpec.redisCapabilities,
	defaultProbe:      writeProbe("redis"),
	probeType:         "redis",
	probeFields:       []string{"password_file"},
	access:            GroupSpec.redisAccess,
	changes: FieldChanges{
		Live:      []string{"max_lag", "stop_grace", "require_sync"},
		Reload:    []string{"password_file", "client_password_file", "settings", "users.name", "users.password_file", "users.rules"},
		Restart:   []string{"server", "port"},
		Immutable: []string{"os_user"},
	},
}

// RedisSpec configures the redis driver. It refers to passwords by file and never
// contains them.
type RedisSpec struct {
	// Server is the path of the Redis or Valkey server program. Default:
	// /usr/bin/redis-server.
	Server string `json:"server,omitempty" names:"program"`
	// OSUser is the operating system user that runs the server. Default: redis if the
	// agent is root, otherwise the agent's user.
	OSUser string `json:"os_user,omitempty" names:"user"`
	// Port is the server's port. Default: a free port.
	Port int `json:"port,omitempty"`
	// PasswordFile is the path, on each node, of a one-line file with the password of the
	// Redis user forestall, which is used for management and replication. Required.
	PasswordFile string `json:"password_file,omitempty" names:"file"`
	// ClientPasswordFile is the path, on each node, of a one-line file with the password
	// of the Redis user default, for applications. That user cannot run administrative
	// commands.
	ClientPasswordFile string `json:"client_password_file,omitempty" names:"file"`
	// Settings holds redis.conf settings. Those that Forestall manages, such as replicaof,
	// are rejected.
	Settings map[string]string `json:"settings,omitempty" redact:"true"`
	// MaxLag is the replication lag up to which a standby counts as ready. Default: 1MiB.
	MaxLag Bytes `json:"max_lag,omitempty"`
	// StopGrace is the time allowed for a clean shutdown before SIGKILL. Default: 10s.
	StopGrace Duration `json:"stop_grace,omitempty"`
	// RequireSync is reserved. Setting it is an error, because Redis has no synchronous
	// replication.
	RequireSync bool `json:"require_sync,omitempty"`
	// Users are ACL users for applications. They are created on every server of the
	// group, so they survive a move. Default: none.
	Users []RedisUser `json:"users,omitempty"`
}

// RedisNoSync is the validation message for RedisSpec.RequireSync.
const RedisNoSync = "remove this field: Redis replicates asynchronously, even with WAIT, so a failover can lose an acknowledged write"

func (r *RedisSpec) withDefaults() *RedisSpec {
	if r == nil {
		return nil
	}
	d := *r
	setDefault(&d.Server, "/usr/bin/redis-server")
	setDefault(&d.MaxLag, 1<<20)
	setDefault(&d.StopGrace, Duration(10*time.Second))
	return &d
}

// redisManagedSettings lists the settings that only the driver may set, because they control
// write access, data locations and client access.
var redisManagedSettings = []string{
	"aclfile", "appenddirname", "appendfilename", "bind", "cluster-enabled", "daemonize", "dbfilename", "dir", "include", "logfile", "masterauth", "masteruser",
	"pidfile", "port", "primaryauth", "primaryuser", "protected-mode", "rename-command", "replica-announce-ip", "replica-announce-port", "replica-read-only", "replica-serve-stale-data", "replicaof",
	"requirepass", "set-proc-title", "slave-read-only", "slave-serve-stale-data", "slaveof", "supervised", "tls-port", "unixsocket", "unixsocketperm", "user",
}

func (s GroupSpec) validateRedis(f *fieldChecker) {
	r := s.Redis
	if s.WriterPolicy != Single {
		f.add("writer_policy", s.WriterPolicy, "use single: a Redis group has one primary")
	}
	if r.RequireSync {
		f.add("redis.require_sync", r.RequireSync, RedisNoSync)
	}
	f.inRange("redis.port", r.Port, 0, 65535)
	if !strings.HasPrefix(r.Server, "/") {
		f.add("redis.server", r.Server, "use an absolute path")
	}
	if !strings.HasPrefix(r.PasswordFile, "/") {
		f.add("redis.password_file", r.PasswordFile, "give the absolute path of a file with the password of the Redis user forestall")
	}
	if r.ClientPasswordFile != "" && (!strings.HasPrefix(r.ClientPasswordFile, "/") || r.ClientPasswordFile == r.PasswordFile) {
		f.add("redis.client_password_file", r.ClientPasswordFile, "use the absolute path of a file other than redis.password_file")
	}
	r.validateUsers(f)
	f.settings("redis.settings.", r.Settings, redisManagedSettings, func(name string) string {
		if PlainRole(strings.ReplaceAll(strings.ToLower(name), "-", "_")) {
			return ""
		}
		return "a-z, 0-9 and '-'"
	})
	for i, rule := range s.Standbys {
		if rule.Tier != Hot {
			f.add(fmt.Sprintf("standbys[%d].tier", i), rule.Tier, "use hot: a stopped Redis replica needs a full resynchronization")
		}
	}
	f.sizeInRange("redis.max_lag", r.MaxLag, 1, math.MaxInt64)
	f.durationInRange("redis.stop_grace", r.StopGrace, time.Millisecond, time.Hour)
}

func (s GroupSpec) redisCapabilities(c Capabilities) Capabilities {
	if s.Redis == nil {
		return c
	}
	for _, name := range slices.Sorted(maps.Keys(s.Redis.Settings)) { // if names differ only in case, the last one applies
		if strings.EqualFold(name, "appendonly") {
			c.Volatile = !strings.EqualFold(strings.Trim(s.Redis.Settings[name], `"' `), "yes")
		}
	}
	return c
}

func (s GroupSpec) redisAccess(self string, a *NodeAccess) {
	a.add(RestrictedValue{Field: "redis.settings", Syntax: "redis.conf", Settings: s.Redis.Settings})
	a.listen("redis.port", self, s.Redis.Port)
}
