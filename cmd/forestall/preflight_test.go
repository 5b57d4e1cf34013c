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

func TestPreflightMySQLExitCodes(t *testing.T) {
	dir := t.TempDir()
	password := filepath.Join(dir, "password")
	if err := os.WriteFile(password, []byte("it's\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		code   int
		output string // expected in stdout or stderr
		args   []string
	}{
		{cli.ExitOK, "IDENTIFIED BY <the password", []string{"--sql"}},
		{cli.ExitOK, "IDENTIFIED BY 'it''s' ", []string{"--sql", "--password-file", password}},
		{cli.ExitUsage, "either -f", []string{"-f", "orders.yaml", "--sync", "1"}},
		{cli.ExitUsage, "with -f", []string{"--node", "east-1"}},
		{cli.ExitFailed, "no server is running in " + dir, []string{"--data-dir", dir}},
	} {
		var out bytes.Buffer
		code := run(t.Context(), cli.System{In: strings.NewReader(""), Out: &out, Err: &out, Getenv: func(string) string { return "" }}, append([]string{"preflight", "mysql"}, c.args...))
		if code != c.code || !strings.Contains(out.String(), c.output) {
			t.Errorf("%q: exit %d, want %d: %s", c.args, code, c.code, out.String())
		}
	}
}
