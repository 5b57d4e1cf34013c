package forestall

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// RedisUser is a Redis ACL user for an application.
type RedisUser struct {
	// Name is the user name. The name forestall is reserved. The name default is
	// allowed if redis.client_password_file is not set. Required.
	Name string `json:"name"`
	// PasswordFile is secret:NAME, or the absolute path, on each node, of a file that contains the
	// password on one line. Required.
	PasswordFile string `json:"password_file" names:"file"`
	// Rules are key, channel and command rules in ACL SETUSER syntax, such as
	// "~cache:* +@read +@write". Commands that change replication, settings or access
	// rights are always denied. FUNCTION LOAD is denied unless the rules contain
	// +function|load. Required.
	Rules string `json:"rules"`
}

// RedisReservedCommands returns the commands that no application may run, because
// they change replication, settings, access rights or Forestall's function library,
// or stop the server.
func RedisReservedCommands() []string {
	return []string{
		"replicaof", "slaveof", "failover", "psync", "sync", "replconf", "config", "debug", "shutdown", "module", "acl", "cluster",
		"function|flush", "function|delete", "function|restore", "client|pause", "client|unpause",
	}
}

func (r *RedisSpec) validateUsers(f *fieldChecker) {
	seen := map[string]bool{}
	for i, u := range r.Users {
		at := fmt.Sprintf("redis.users[%d].", i)
		switch {
		case !regexp.MustCompile(`^[A-Za-z0-9_.:@-]{1,64}$`).MatchString(u.Name):
			f.add(at+"name", u.Name, "use 1 to 64 letters, digits or any of _ . : @ -")
		case u.Name == "forestall":
			f.add(at+"name", u.Name, "use another name: this one is reserved")
		case u.Name == "default" && r.ClientPasswordFile != "":
			f.add(at+"name", u.Name, "remove redis.client_password_file, which also defines the user default")
		case seen[u.Name]:
			f.add(at+"name", u.Name, "declare each user only once")
		}
		seen[u.Name] = true
		if !isPasswordSource(u.PasswordFile) || u.PasswordFile == r.PasswordFile {
			f.add(at+"password_file", u.PasswordFile, "use secret:NAME or the absolute path of a file other than redis.password_file")
		}
		validateRedisRules(f, at+"rules", strings.Fields(strings.ToLower(u.Rules)))
	}
}

func validateRedisRules(f *fieldChecker, field string, rules []string) {
	if len(rules) == 0 {
		f.missing(field, "give the user's ACL rules, such as ~cache:* +@read +@write")
	}
	// The pattern rejects Redis ACL selectors, because they could grant a reserved command.
	form := regexp.MustCompile(`^((~|%[rw]{1,2}~|&)[!-~]+|[+-]@?[a-z0-9_.|-]+|(all|reset)(keys|channels)|(all|no)commands)$`)
	for i, rule := range rules {
		reserved := func(c string) bool { return rule == "+"+c || strings.HasPrefix(rule, "+"+c+"|") }
		switch {
		case !form.MatchString(rule): // the error omits the rule, which may contain a password
			f.add(field, fmt.Sprintf("rule %d", i+1), "use only key (~, %R~, %W~), channel (&) and command (+, -) rules; put the password in password_file")
		case slices.ContainsFunc(RedisReservedCommands(), reserved):
			f.add(field, rule, "remove this rule: the command is reserved for Forestall")
		}
	}
}
