package forestall

import (
	"strings"
	"testing"
)

func TestRedisUsersAreValidated(t *testing.T) {
	for user, want := range map[RedisUser]string{
		{"web", "/w", "~a:* %R~b &c +@all -KEYS +function|load"}: "",
		{"forestall", "/w", "+get"}:                              "reserved",
		{"default", "/w", "+get"}:                                "client_password_file",
		{"first", "/w", "+get"}:                                  "only once",
		{"a\nb", "/w", "+get"}:                                   "users[1].name",
		{"web", "/admin", "+get"}:                                "users[1].password_file",
		{"web", "/w", ""}:                                        "users[1].rules",
		{"web", "/w", "+get >hunter2"}:                           "rule 2",
		{"web", "/w", "nopass"}:                                  "rule 1",
		{"web", "/w", "(+@all)"}:                                 "rule 1",
		{"web", "/w", "+CONFIG|get"}:                             "reserved",
	} {
		var f fieldChecker
		(&RedisSpec{PasswordFile: "/admin", ClientPasswordFile: "/c", Users: []RedisUser{{"first", "/f", "+get"}, user}}).validateUsers(&f)
		if err := f.err(); (err == nil) != (want == "") || err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2")) {
			t.Errorf("%q: got %v, want %q", user, err, want)
		}
	}
}
