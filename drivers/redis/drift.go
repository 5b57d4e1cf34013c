package redis

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/lazyregexp"
)

// CONFIG SET and ACL SETUSER change one server until its restart. The driver leaves such a change in effect, because it may be
// the response to an incident, and reports it.

// baseline holds the settings that one run of a server would have without CONFIG SET. Values may be secret,
// so it stores their digests.
type baseline struct {
	Run    string            `json:"run"`
	Spec   map[string]string `json:"spec"` // redis.settings
	Values map[string]string `json:"values"`
}

// drift is forestall.DataState.Overridden for one run of a server.
type drift struct{ run, report string }

var (
	// driverSetting matches the settings that the driver changes on a running server.
	driverSetting = lazyregexp.New(`^(min-replicas-to-write|master(auth|user)|primary(auth|user)|replicaof|requirepass)$`)
	// replicationTLSSetting matches those that it changes for redis.replication_tls.
	replicationTLSSetting = lazyregexp.New(`^(tls-(port|replication|auth-clients|(cert|key|ca-cert)-file)|replica-announce-port)$`)
	// formerNames turns an alias into the setting's present name. CONFIG GET lists both.
	formerNames = strings.NewReplacer("slave", "replica", "ziplist", "listpack", "lua-time-limit", "busy-reply-threshold")
)

func shortHash(value string) string { return hash(value)[:12] }

// noteDrift compares the server's settings with its baseline. It must follow a successful reload.
func (d *Driver) noteDrift(ctx context.Context, ref drivers.Ref, p resourceDir) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	c, err := connectLocal(ctx, ref, p)
	if err != nil {
		return err
	}
	defer c.Close()
	s, err := queryState(ctx, c)
	if err != nil {
		return err
	}
	reply, err := c.Do(ctx, "CONFIG", "GET", "*")
	if err != nil {
		return err
	}
	var last baseline
	file := p.At("conf", "baseline.json")
	if text, err := os.ReadFile(file); err != nil || json.Unmarshal(text, &last) != nil || last.Run != s.run {
		last = baseline{}
	}
	next := baseline{Run: s.run, Spec: map[string]string{}, Values: map[string]string{}}
	for name, value := range settings(ref) {
		next.Spec[formerNames.Replace(name)] = shortHash(value)
	}
	for name, value := range asMap(reply) {
		if name = formerNames.Replace(name); !driverSetting.MatchString(name) && (ref.Spec.Redis.TLS != nil || !replicationTLSSetting.MatchString(name)) {
			next.Values[name] = shortHash(asText(value))
		}
	}
	var changed []string
	for _, name := range slices.Sorted(maps.Keys(last.Values)) {
		if was := last.Values[name]; next.Values[name] != was && next.Spec[name] == last.Spec[name] {
			next.Values[name], changed = was, append(changed, name)
		}
	}
	strangers, err := undeclaredUsers(ctx, ref, c)
	if err != nil {
		return err
	}
	var lines []string
	for _, name := range changed {
		lines = append(lines, name+": CONFIG SET lasts only until the next restart or move; use redis.settings")
	}
	for _, name := range strangers {
		lines = append(lines, fmt.Sprintf("user %q: a restart removes it, and replicas do not get it; add it to redis.users", name))
	}
	if d.drifts.Store(p.String(), drift{s.run, strings.Join(lines, "\n")}); reflect.DeepEqual(next, last) {
		return nil
	}
	text, err := json.Marshal(next)
	if err != nil {
		return err
	}
	return durable.WriteFile(file, text, 0o600)
}

func undeclaredUsers(ctx context.Context, ref drivers.Ref, c *resp.Conn) (names []string, _ error) {
	reply, err := c.Do(ctx, "ACL", "USERS")
	for _, user := range asList(reply) {
		name := asText(user)
		declared := slices.ContainsFunc(declaredUsers(ref.Spec.Redis), func(u forestall.RedisUser) bool { return u.Name == name })
		if !declared && name != "default" && name != adminUser && !strings.HasPrefix(name, adminUser+"/") {
			names = append(names, name)
		}
	}
	return names, err
}

func (d *Driver) overridden(p resourceDir, s state) string {
	if stored, ok := d.drifts.Load(p.String()); ok && stored.(drift).run == s.run {
		return stored.(drift).report
	}
	return ""
}
