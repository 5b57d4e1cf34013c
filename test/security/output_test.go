//go:build smoke

package security

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
)

const leaky = `schema: forestall.group/v1
id: leaky
kind: service
driver: process
writer_policy: multi
home: east
process: {command: [{dir}/bin/web, crash, "${address}"], env_file: {dir}/secrets/env, ready: {path: "/?token=` + secret + `"}}
`

const guarded = `schema: forestall.group/v1
id: guarded
kind: service
driver: process
writer_policy: multi
home: east
process: {command: [{dir}/bin/web, guard, "${address}"], env_file: {dir}/secrets/env}
metrics: {path: "/metrics?token=` + secret + `", requests: absent_total}
probes:
  - {name: with-token, type: http, http: {path: /}, options: {token_file: {dir}/secrets/token, allow_plaintext: true}}
policy: {autonomy: recommend}
`

// misbehave runs the workloads that print their secret.
func misbehave(mode, address string) {
	if mode == "crash" {
		fmt.Fprintln(os.Stderr, "cannot connect to postgres://app:"+os.Getenv("API_KEY")+"@db")
		os.Exit(1)
	}
	panic(http.ListenAndServe(address, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/metrics" && r.Header.Get("Authorization") != "Bearer "+os.Getenv("API_KEY") {
			http.Error(w, "expected "+os.Getenv("API_KEY"), http.StatusInternalServerError)
		}
	})))
}

func TestOnlyOperatorsReadAWorkloadsOutput(t *testing.T) {
	l := start(t)
	l.write("secrets/token", secret+"\r\n", 0o600)
	l.apply(leaky)
	l.apply(guarded)
	l.until("postgres://app:"+secret, func() string { return l.cli("group", "describe", "leaky") })
	l.until("GET /: status 200", func() string { return l.cli("group", "probes", "guarded") })
	l.apply(strings.NewReplacer("path: /}, options: {token_file: {dir}/secrets/token, allow_plaintext: true}", `path: "/?token=`+secret+`"}`, "recommend", "observe").Replace(guarded))
	l.until("expected "+secret, func() string { return l.cli("group", "probes", "guarded") })
	l.until("GroupDown", func() string { return l.cli("status") })

	token, err := l.Command("forestall", "token", "create", "--role", "viewer", "--name", "vera").Output()
	l.must(err)
	home := t.TempDir()
	viewer := func(args ...string) string {
		cmd := l.Command("forestall", args...)
		cmd.Env = []string{"HOME=" + home, "FORESTALL_ADDR=" + strings.Join(l.Addresses, ",")}
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("forestall %s: %v\n%s", args, err, out)
		}
		return string(out)
	}
	viewer("login", l.write("vera.token", string(token), 0o600))
	hidden := 0
	for _, command := range []string{
		"status", "group list", "group describe leaky", "group describe guarded", "resource list", "resource describe guarded-1", "operation list",
		"events", "explain leaky", "explain guarded", "group probes guarded",
	} {
		for _, format := range []string{"table", "json"} {
			out := viewer(append(strings.Fields(command), "-o", format)...)
			if hidden += strings.Count(out, "[output hidden]"); strings.Contains(out, secret) {
				t.Errorf("a viewer gets the secret from %s -o %s:\n%s", command, format, out)
			}
		}
	}
	if hidden == 0 {
		t.Error("no message says that output was hidden")
	}

	l.cli("group", "delete", "leaky", "--stop", "--reason", "it leaks")
	l.until(`"reason":"it leaks"`, func() string { return l.cli("audit", "export") })
	stored := l.cli("audit", "export") + l.cli("events", "-o", "json")
	if strings.Contains(stored, secret) {
		t.Errorf("the secret is in an event or an audit record:\n%s", stored)
	}
	for _, change := range []string{"probes[0].http.path: / -> /?[redacted]", "policy.autonomy: recommend -> observe"} {
		if !strings.Contains(l.cli("audit", "list", "--actor", "admin"), change) {
			t.Errorf("the audit log lacks %q", change)
		}
	}
}
