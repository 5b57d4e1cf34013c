package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/host/local"
)

// TestMain runs the test binary as forestall-agent when a test starts it as a child process.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && (subcommands[os.Args[1]] != nil || os.Args[1] == "-config") {
		main()
		return
	}
	os.Exit(m.Run())
}

func TestFlagsOverrideConfigFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "agent.yaml")
	text := "schema: forestall.agent/v1\nnode: east-1\naddress: 10.0.0.7\ndata_dir: /var/lib/a\nservers: [\"s1:1\"]\nlog_level: debug\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	o, err := parse([]string{"-config", file, "-node", "east-2", "-servers", "s2:1,s3:1"}, os.Stderr)
	if err != nil {
		t.Fatal(err)
	}
	cfg, err := o.config()
	if err != nil || cfg.Node != "east-2" || len(cfg.Servers) != 2 || cfg.DataDir != "/var/lib/a" || cfg.LogLevel != "debug" {
		t.Errorf("got %+v, %v", cfg, err)
	}
}

func TestCheckConfigReportsErrorAndLocation(t *testing.T) {
	file := filepath.Join(t.TempDir(), "agent.yaml")
	for text, want := range map[string]string{
		"schema: forestall.agent/v1\nnode: east-1\naddress: 10.0.0.7\ndata_dir: /a\nservers: [\"s1:1\"]\n": "",
		"schema: forestall.agent/v1\nnode: east-1\naddress: 10.0.0.7\ndata_dir: /a\nservers: [s1]\n":       "servers[0]: s1: use host:port",
		"schema: forestall.agent/v1\nnodes: east-1\n":                                                      "line 2: nodes",
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		var out bytes.Buffer
		err := run(t.Context(), []string{"-config", file, "-check-config"}, &out, &out)
		if want == "" {
			if err != nil || out.String() != "ok\n" {
				t.Errorf("good: %v, %q", err, out.String())
			}
			continue
		}
		if _, isUsage := errors.AsType[usageError](err); !isUsage || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), file) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestInvalidCommandLineIsUsageError(t *testing.T) {
	for _, args := range [][]string{{}, {"-config"}, {"-config", "x", "start"}, {"-config", "/does/not/exist"}, {"-nonsense"}} {
		var out bytes.Buffer
		if _, isUsage := errors.AsType[usageError](run(t.Context(), args, &out, &out)); !isUsage {
			t.Errorf("%v was accepted", args)
		}
	}
}

// Runs the real program with a workload, a guardian and mutual TLS, from joining to clean-up.
func TestBenchRunsRealAgentAndCleansUp(t *testing.T) {
	dir := t.TempDir()
	f, err := measure(t.Context(), dir, 0, 2*time.Second, []int{3}, 2)
	if err != nil {
		t.Fatal(err)
	}
	if f.Reports == 0 || f.Evidence == 0 || f.SamplesPerSecond == 0 || f.CPUPerMinute <= 0 || f.Memory == 0 || f.GuardianMemory == 0 {
		t.Errorf("got %+v", f)
	}
	if names, err := os.ReadDir(filepath.Join(dir, "data", "resources")); err != nil || len(names) != 0 {
		t.Errorf("left behind: %v, %v", names, err)
	}
	// The guardian has received SIGTERM, and stops its backup process before it exits.
	if err := local.Until(t.Context(), time.Minute, "all child processes to exit", func(context.Context) (bool, error) {
		procs, err := filepath.Glob("/proc/[0-9]*")
		for _, p := range procs {
			pid, _ := strconv.Atoi(filepath.Base(p))
			if c := local.Command(pid); pid != os.Getpid() && strings.Contains(c, dir) {
				return false, errors.New(c)
			}
		}
		return true, err
	}); err != nil {
		t.Error(err)
	}
}

func TestCheckConfigFindsARenamedNode(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "agent.yaml")
	config := "schema: forestall.agent/v1\nnode: new\nenvironment: east\naddress: 127.0.0.1\nservers: [127.0.0.1:7400]\ndata_dir: " + dir + "\n"
	if err := errors.Join(os.WriteFile(file, []byte(config), 0o600), os.WriteFile(filepath.Join(dir, "node.json"), durable.Seal([]byte(`{"node":"old"}`)), 0o600)); err != nil {
		t.Fatal(err)
	}
	if err := run(t.Context(), []string{"-config", file, "-check-config"}, io.Discard, io.Discard); err == nil || !strings.Contains(err.Error(), "keep node: old") {
		t.Errorf("got %v", err)
	}
}
