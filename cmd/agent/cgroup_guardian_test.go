package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// cat stands in for the guardian. It accepts the subcommand only if a file has that name.
func TestOlderGuardianCannotFenceContainers(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, older := range []bool{true, false} {
		dir := t.TempDir()
		t.Chdir(dir)
		olderGuardians.Clear()
		must(os.Symlink("/bin/cat", "forestall-guard"))
		if !older {
			must(os.WriteFile(fencesContainers, nil, 0o600))
		}
		guardian := exec.Command(filepath.Join(dir, "forestall-guard"))
		input, err := guardian.StdinPipe()
		must(err)
		must(guardian.Start())
		t.Cleanup(func() { must(input.Close()); must(guardian.Wait()) })
		must(os.Mkdir("forestall-guardian", 0o700))
		must(os.WriteFile("forestall-guardian/cgroup.procs", fmt.Appendln(nil, guardian.Process.Pid), 0o600))
		if err := checkGuardianFencesContainers(dir); older != strings.Contains(fmt.Sprint(err), "earlier release") || !older && err != nil {
			t.Errorf("older = %v: got %v", older, err)
		}
	}
}
