package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
)

func TestJournalBlocksWritersUntilResumed(t *testing.T) {
	base := filepath.Join(t.TempDir(), "agent")
	j, err := newJournal(base)
	if err != nil {
		t.Fatal(err)
	}
	defer j.close()
	if err := j.hang(); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() {
		done <- exec.CommandContext(t.Context(), "/bin/sh", "-c", `echo line >"$0"`, j.pipe.Name()).Run()
	}()
	select {
	case err := <-done:
		t.Fatalf("a write to the hung journal returned: %v", err)
	case <-time.After(300 * time.Millisecond):
	}
	if err := j.resume(); err != nil {
		t.Fatal(err)
	}
	if err := local.Until(t.Context(), time.Minute, "line in the log", func(context.Context) (bool, error) {
		text, err := os.ReadFile(base + ".log")
		return string(text) == "line\n", err
	}); err != nil {
		t.Fatal(err)
	}
}
