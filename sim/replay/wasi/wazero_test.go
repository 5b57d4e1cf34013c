//go:build wazero

package main

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// built builds and compiles the test binary of sim/replay.
func built(t *testing.T) *machine {
	t.Helper()
	path, err := filepath.Abs("../../../bin/replay.wasm")
	if err != nil {
		t.Fatal(err)
	}
	build := exec.Command("go", "test", "-c", "-tags", "nacl", "-o", path, "./sim/replay")
	build.Dir = "../../.."
	build.Env = append(os.Environ(), "GOOS=wasip1", "GOARCH=wasm")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	m, err := open(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = m.runtime.Close(context.Background()) })
	return m
}

// runScenario runs one scenario and returns its output.
func runScenario(t *testing.T, m *machine, runtime uint64, args ...string) (output string, failed bool) {
	t.Helper()
	var out bytes.Buffer
	code, err := m.run(t.Context(), runtime, &out, append([]string{"-test.run", "TestScenario"}, args...)...)
	if err != nil || !strings.Contains(out.String(), "trace ") {
		t.Fatalf("exit code %d, %v\n%s", code, err, out.String())
	}
	return out.String(), code != 0
}

func TestSameSeedsProduceSameTrace(t *testing.T) {
	m := built(t)
	first, failed := runScenario(t, m, 1, "-seed", "1")
	if failed {
		t.Fatal(first)
	}
	for range 2 {
		if again, _ := runScenario(t, m, 1, "-seed", "1"); again != first {
			t.Fatalf("first\n%s\nthen\n%s", first, again)
		}
	}
	if other, _ := runScenario(t, m, 2, "-seed", "1"); other == first {
		t.Error("another runtime seed changes nothing")
	}
}

// The injected bug is a disk that loses its last entry. Whether an acknowledged request is
// lost depends on which server is killed when, and on the next election.
func TestFailureFoundBySearchIsReproducible(t *testing.T) {
	m := built(t)
	for runtime := range uint64(20) {
		first, failed := runScenario(t, m, runtime, "-seed", "3", "-forget")
		if !failed {
			continue
		}
		if !strings.Contains(first, "acknowledged and are lost") {
			t.Fatalf("it failed for another reason:\n%s", first)
		}
		if again, _ := runScenario(t, m, runtime, "-seed", "3", "-forget"); again != first {
			t.Fatalf("first\n%s\nthen\n%s", first, again)
		}
		t.Logf("found by runtime seed %d", runtime)
		return
	}
	t.Error("nothing was found")
}
