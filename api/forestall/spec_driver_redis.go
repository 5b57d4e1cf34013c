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
	Capabilities:      Capabilities{Driver: "redis", Kinds: []Kind{Database}, HoldsData: true, Fenceable: true, SingleThreaded: true, StandbysResync: true, Adoption: true, Discoverable: true, Preflight: true},
	present:           func(s GroupSpec) bool { return s.Redis != nil },
	sectionHint:       "with at least redis.password_file",
	wrongDriverRemedy: "use redis, or remove the redis section",
	defaults:          func(s GroupSpec) GroupSpec { s.Redis = s.Redis.withDefaults(); return s },
	validate:          GroupSpec.validateRedis,
	configure:         GroupSpec.redisCapabilities,
	defaultProbe:      writeProbe("redis"),
	probeType:         "redis",
	probeFields:       []string{"password_file", "tls"},
	keywordFields:     []string{"replication_tls"},
	access:            GroupSpec.redisAccess,
	accounts:          GroupSpec.redisAccounts,
	changes: FieldChanges{
		Live:       []string{"max_lag", "stop_grace", "require_sync", "adopt_replicas"},
		Reload:     []string{"password_file", "client_password_file", "settings", "users.name", "users.password_file", "users.rules", "replication_tls"},
		Restart:    []string{"server", "port", "modules"},
		Immutable:  []string{"os_user", "tls"},
		RemoveOnly: []string{"adopt"},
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
	// PasswordFile is secret:NAME for a generated password, or the path, on each node, of a one-line
	// file with the password of the Redis user forestall, which is used for management and replication. Required.
	PasswordFile string `json:"password_file,omitempty" names:"file"`
	// ClientPasswordFile is secret:NAME, or the path, on each node, of a one-line file with the password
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
	// RequireSync is part of the stored format only. Setting it is an error.
	RequireSync bool `json:"require_sync,omitempty" reference:"-"`
	// Users are ACL users for applications. They are created on every server of the
	// group, so they survive a move. Default: none.
	Users []RedisUser `json:"users,omitempty"`
	// Modules lists the modules to load, in order. Each entry is an absolute path and any
	// arguments, as in a loadmodule directive. Default: none.
	Modules []string `json:"modules,omitempty" redact:"true"`
	// TLS makes the servers accept only TLS connections. Default: no encryption.
	TLS *RedisTLS `json:"tls,omitempty"`
	// ReplicationTLS can be issued or disable. With issued, replicas, probes and routers connect to the server's port
	// plus 10000, with TLS and certificates from the cluster's CA. Direct clients keep the plain port.
	// Default: issued, unless the group sets tls.
	ReplicationTLS string `json:"replication_tls,omitempty"`
	// Adopt names a running primary to take over instead of creating an empty one.
	Adopt *RedisAdoptSpec `json:"adopt,omitempty"`
	// AdoptReplicas lists running replicas of the adopted primary that become standbys
	// without a new copy. Default: none.
	AdoptReplicas []RedisAdoptSpec `json:"adopt_replicas,omitempty"`
}

func (r *RedisSpec) withDefaults() *RedisSpec {
	if r == nil {
		return nil
	}
	d := *r
	setDefault(&d.Server, "/usr/bin/redis-server")
	setDefault(&d.MaxLag, 1<<20)
	setDefault(&d.StopGrace, Duration(10*time.Second))
	if d.Adopt != nil {
		d.Adopt = new(d.Adopt.withDefaults())
	}
	d.AdoptReplicas = slices.Clone(d.AdoptReplicas)
	for i, replica := range d.AdoptReplicas {
		d.AdoptReplicas[i] = replica.withDefaults()
	}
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
		f.add("redis.require_sync", r.RequireSync, "remove this field: Redis replicates asynchronously, even with WAIT, so a failover can lose an acknowledged write")
	}
	f.inRange("redis.port", r.Port, 0, 65535)
	if !strings.HasPrefix(r.Server, "/") {
		f.add("redis.server", r.Server, "use an absolute path")
	}
	if !isPasswordSource(r.PasswordFile) {
		f.add("redis.password_file", r.PasswordFile, "give the absolute path of a file with the password of the Redis user forestall, or secret:NAME to generate one")
	}
	if r.ClientPasswordFile != "" && (!isPasswordSource(r.ClientPasswordFile) || r.ClientPasswordFile == r.PasswordFile) {
		f.add("redis.client_password_file", r.ClientPasswordFile, "use secret:NAME or the absolute path of a file other than redis.password_file")
	}
	r.validateUsers(f)
	r.validateModules(f)
	r.validateTLS(f)
	s.validateRedisAdoption(f)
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

func (r *RedisSpec) validateModules(f *fieldChecker) {
	for i, module := range r.Modules { // the errors omit the entry, whose arguments may be secret
		switch field := fmt.Sprintf("redis.modules[%d]", i); {
		case !strings.HasPrefix(strings.TrimLeft(module, `"'`), "/") || strings.ContainsAny(module, "\n\r\x00"):
			f.add(field, "...", "give the module's absolute path and any arguments on one line")
		case slices.Contains(r.Modules[:i], module):
			f.add(field, "...", "list each module only once")
		}
	}
}

func (s GroupSpec) redisCapabilities(c Capabilities) Capabilities {
	if s.Redis == nil {
		return c
	}
	if s.Redis.Adopt != nil {
		c.Adopt = new(s.Redis.Adopt.location())
	}
	for _, replica := range s.Redis.AdoptReplicas {
		c.AdoptReplicas = append(c.AdoptReplicas, replica.location())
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
	a.add(RestrictedValue{Field: "redis.modules", Syntax: "redis-modules", Lines: s.Redis.Modules})
	if s.Redis.Adopt != nil {
		a.connect("redis.adopt.port", self, s.Redis.Adopt.Port)
	}
	for i, replica := range s.Redis.AdoptReplicas {
		a.connect(fmt.Sprintf("redis.adopt_replicas[%d].port", i), self, replica.Port)
	}
}
