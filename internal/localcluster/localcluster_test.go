package localcluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// fakePrograms returns a directory with a forestall-server that exits at once. The
// end-to-end tests in test/smoke start the real programs.
func fakePrograms(t *testing.T) string {
	t.Helper()
	bin := t.TempDir()
	if err := os.WriteFile(filepath.Join(bin, "forestall-server"), []byte("#!/bin/sh\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	return bin
}

func TestServerConfigurationFollowsConfig(t *testing.T) {
	for servers, want := range map[int]int{0: 3, 1: 1, 5: 5} {
		cfg := Config{
			Bin: fakePrograms(t), Dir: t.TempDir(), Servers: servers, Profile: "fast",
			Hostnames: map[string]string{"s1": "127.0.0.2"}, More: map[string]string{"s1": "log_level: debug\n"},
		}
		c := &Cluster{Bin: cfg.Bin, Dir: cfg.Dir, cfg: cfg}
		t.Cleanup(c.Down)
		if err := c.startServers(); err != nil {
			t.Fatal(err)
		}
		if len(c.Servers) != want || len(c.Addresses) != want {
			t.Fatalf("Servers %d: got %d servers and %d addresses, want %d", servers, len(c.Servers), len(c.Addresses), want)
		}
		text, err := os.ReadFile(c.path("s1.yaml"))
		if err != nil {
			t.Fatal(err)
		}
		for _, line := range []string{
			`listen: "127\.0\.0\.2:\d+"`, fmt.Sprintf(`join: \["127\.0\.0\.2:\d+"(, "127\.0\.0\.1:\d+"){%d}\]`, want-1),
			fmt.Sprint("bootstrap_expect: ", want), "profile: fast", "log_level: debug",
		} {
			if !regexp.MustCompile("(?m)^" + line + "$").Match(text) {
				t.Errorf("Servers %d: no line matches %s:\n%s", servers, line, text)
			}
		}
	}
}

func TestAgentAdvertisesHostnameAndListensOnLoopback(t *testing.T) {
	c := &Cluster{Dir: t.TempDir(), Addresses: []string{"127.0.0.1:1"}, cfg: Config{Hostnames: map[string]string{"e1": "localhost"}}}
	text, err := c.AgentConfig("e1", "east", "secret")
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`address: "localhost"`, `servers: ["127.0.0.1:1"]`, `peer: "127.0.0.1:`} {
		if !strings.Contains(text, want) {
			t.Errorf("the configuration lacks %s:\n%s", want, text)
		}
	}
}

func TestDownIsSafeAfterFailedUp(t *testing.T) {
	c, err := Up(t.Context(), Config{Bin: t.TempDir(), Dir: t.TempDir()})
	c.Down()
	if err == nil || !strings.Contains(err.Error(), "forestall-server") {
		t.Errorf("got %v, want an error that names the missing program", err)
	}
}

func TestLauncherDoesNotImportTesting(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", ".").Output()
	if err != nil {
		t.Fatal(err)
	}
	if slices.Contains(strings.Fields(string(out)), "testing") {
		t.Error("the launcher imports package testing, which would be linked into the CLI")
	}
}
