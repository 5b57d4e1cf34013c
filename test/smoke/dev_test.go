//go:build smoke

package smoke

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

// TestDevRunsScenariosHeadless runs demo scenarios without a terminal. It checks the report
// and the exit code, and that no process or file is left behind.
func TestDevRunsScenariosHeadless(t *testing.T) {
	dir, scenarios := tempDir(t), "kill" // TestDemoMovesBeforeTheCrash covers a predicted move
	if os.Getenv("FORESTALL_SMOKE_LONG") == "1" {
		scenarios = "memory-leak,kill"
	}
	p := &local.Process{
		Name: "dev", Log: filepath.Join(dir, "dev.log"),
		Args: []string{"bash", "-c", `exec "$0" dev --scenario "$1" --headless --output json --seed 11 > report.json`, filepath.Join(programs(t), "forestall"), scenarios},
		Dir:  dir, Env: append(exec.Command("true").Environ(), "TMPDIR="+dir),
	}
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if p.Running() { // let it shut its cluster down
			_ = p.Signal(syscall.SIGINT)
		}
		p.Stop(20 * time.Second)
		(&localcluster.Cluster{Dir: dir}).Down()
	})
	code, err := p.Wait(3 * time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	out := must(t, exec.Command("cat", filepath.Join(dir, "report.json")))
	if code != 0 {
		t.Fatalf("exit %d: %s\n%s", code, out, p.Output())
	}
	lines := strings.Split(strings.TrimSpace(out), "\n")
	var report struct {
		Passed    bool   `json:"passed"`
		Seed      uint64 `json:"seed"`
		Scenarios []struct {
			Name   string `json:"name"`
			Passed bool   `json:"passed"`
			Lives  []struct {
				Load tally `json:"load"`
			} `json:"lives"`
		} `json:"scenarios"`
	}
	if err := json.Unmarshal([]byte(lines[len(lines)-1]), &report); err != nil {
		t.Fatalf("the last line is not a report: %v: %s", err, lines[len(lines)-1])
	}
	var ran []string
	for _, s := range report.Scenarios {
		ran = append(ran, s.Name)
		for _, l := range s.Lives {
			if !s.Passed || l.Load.OK == 0 {
				t.Errorf("%s: passed %v, load %+v", s.Name, s.Passed, l.Load)
			}
		}
	}
	if !report.Passed || report.Seed != 11 || strings.Join(ran, ",") != scenarios {
		t.Errorf("the report does not show that %s passed: %s", scenarios, out)
	}
	for _, pid := range local.Below(dir) {
		t.Errorf("left behind: process %d: %s", pid, local.Command(pid))
	}
	if left, _ := filepath.Glob(filepath.Join(dir, "forestall-*")); len(left) > 0 {
		t.Errorf("left behind: %q", left)
	}
}

func TestDevKeepsLogsOfFailedScenario(t *testing.T) {
	t.Parallel()
	dir := tempDir(t)
	// In this kit the load generator exits at once, which fails the scenario.
	for _, name := range []string{"kit.yaml", "shop.yaml"} {
		text, err := os.ReadFile(filepath.Join("../../examples/shop", name))
		if err == nil {
			text = regexp.MustCompile(`(?m)^load: .*`).ReplaceAll(text, []byte(`load: ["false"]`))
			err = os.WriteFile(filepath.Join(dir, name), text, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() { local.Sweep(dir) })
	cmd := exec.Command(filepath.Join(programs(t), "forestall"), "dev", "--kit", dir, "--scenario", "kill")
	cmd.Env = append(os.Environ(), "TMPDIR="+dir)
	got := run(t, cmd)
	_, kept, found := strings.Cut(strings.TrimSpace(got.errout), "; logs are in ")
	if got.code != 1 || !found {
		t.Fatalf("exit %d, want 1 and the location of the logs:\n%s", got.code, got.errout)
	}
	for _, pattern := range []string{"s1.log", "east-1.log", "*/resources/*/log/stderr"} {
		if logs, _ := filepath.Glob(filepath.Join(kept, pattern)); len(logs) == 0 {
			t.Errorf("%s contains no %s", kept, pattern)
		}
	}
}
