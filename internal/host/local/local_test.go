package local

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// sleeper starts a process that runs until the test ends.
func sleeper(t *testing.T, dir string, env ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.Command("tail", "-f", filepath.Join(dir, "s1.log"))
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	return cmd
}

func TestSweepKillsOnlyDescendants(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "s1.log"), []byte("a line\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	reader := sleeper(t, dir, "FORESTALL_CACERT="+dir+"/trust/operator/ca.crt") // a user who reads the cluster's files
	other := sleeper(t, dir, resource+"="+dir+"-2/east-1/hello-1")              // a workload of another cluster
	workload := sleeper(t, dir, resource+"="+dir+"/east-1/hello-1", group+"=hello")
	out := filepath.Join(dir, "orphan")
	p := &Process{Name: "parent", Args: []string{"bash", "-c", `setsid sleep 600 & echo $! > ` + out}, Log: filepath.Join(dir, "parent.log")}
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	if code, err := p.Wait(10 * time.Second); code != 0 || err != nil {
		t.Fatalf("exit %d, %v: %s", code, err, p.Output())
	}
	data, err := os.ReadFile(out)
	if err != nil {
		t.Fatal(err)
	}
	orphan, err := strconv.Atoi(strings.TrimSpace(string(data)))
	if err != nil {
		t.Fatal(err)
	}
	if err := Until(t.Context(), 10*time.Second, "exec", func(context.Context) (bool, error) {
		return len(Below(dir)) == 2 && len(Below(dir+"-2")) == 1, nil
	}); err != nil {
		t.Fatal(err)
	}
	if got, want := Below(dir), []int{workload.Process.Pid, orphan}; !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		t.Errorf("below the directory: %v, want the workload and the orphan %v", got, want)
	}
	if got := Workloads(dir, "hello"); !slices.Equal(got, []int{workload.Process.Pid}) {
		t.Errorf("workloads of hello: %v, want %d", got, workload.Process.Pid)
	}
	SweepWorkloads(dir, "hello")
	if got := Below(dir); !slices.Equal(got, []int{orphan}) {
		t.Errorf("after the workloads were swept: %v, want %d", got, orphan)
	}
	Sweep(dir)
	if got := Below(dir); len(got) > 0 {
		t.Errorf("left: %v", got)
	}
	for _, cmd := range []*exec.Cmd{reader, other} {
		if len(environ(cmd.Process.Pid)) == 0 {
			t.Errorf("%s was killed", cmd)
		}
	}
}
