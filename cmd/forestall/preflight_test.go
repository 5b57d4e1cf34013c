package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

func TestPreflightExitCodes(t *testing.T) {
	dir := t.TempDir()
	plain := filepath.Join(dir, "plain.yaml")
	if err := os.WriteFile(plain, []byte("schema: forestall.environment/v1\nid: east\nfailure_domain: [eu, east]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		code   int
		output string // expected in stdout or stderr
		args   []string
	}{
		{cli.ExitOK, "ALTER ROLE ops LOGIN REPLICATION NOSUPERUSER", []string{"--sql", "--role", "ops"}},
		{cli.ExitUsage, "--role", []string{"--sql", "--role", `x"; DROP`}},
		{cli.ExitUsage, "--max-slot-wal", []string{"--max-slot-wal", "much"}},
		{cli.ExitUsage, "connection settings", []string{"--conninfo", "=="}},
		{cli.ExitUsage, "postgres.adopt", []string{"-f", plain}},
		{cli.ExitFailed, "sudo -u postgres", []string{"--conninfo", "host=" + dir}},
	} {
		var out, errs bytes.Buffer
		code := run(t.Context(), cli.System{In: strings.NewReader(""), Out: &out, Err: &errs, Getenv: func(string) string { return "" }}, append([]string{"preflight", "postgres"}, c.args...))
		if code != c.code || !strings.Contains(out.String()+errs.String(), c.output) {
			t.Errorf("%q: exit %d, want %d: %s%s", c.args, code, c.code, out.String(), errs.String())
		}
	}
}
