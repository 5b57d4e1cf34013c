package main

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/drivers/owned"
)

func TestWriterIsKilledWhileItsDirectoryIsUnreadable(t *testing.T) {
	shell, err := os.ReadFile("/bin/sh")
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		state, program  string
		marked, adopted bool
	}{
		"process":          {state: "process.json", program: "app", marked: true},
		"redis":            {state: "redis.json", program: "custom", marked: true},
		"adopted postgres": {state: "postgres.json", program: "postgres", adopted: true},
	} {
		t.Run(name, func(t *testing.T) {
			must := func(errs ...error) {
				t.Helper()
				if err := errors.Join(errs...); err != nil {
					t.Fatal(err)
				}
			}
			f := newFencer(t.TempDir(), "")
			p, data, program := owned.PlaceOf(f.dir("db")), t.TempDir(), filepath.Join(t.TempDir(), c.program)
			must(os.Mkdir(p.String(), 0o700), os.Symlink(data, p.Data()), os.WriteFile(program, shell, 0o700))
			cmd := exec.CommandContext(t.Context(), program, "-c", "read line")
			cmd.Args[0], cmd.Dir = "sh", data
			if c.marked {
				cmd.Env = []string{p.Marker()}
			}
			_, err := cmd.StdinPipe()
			must(err, cmd.Start())
			exited := make(chan error, 1)
			go func() { exited <- cmd.Wait() }()

			if c.adopted { // only the link identifies the server
				must(os.WriteFile(p.At(c.state), []byte("{}"), 0o600))
				synctest.Test(t, func(*testing.T) { f.track("db") }) // returns when the lookup has ended
				must(os.Remove(p.Data()))
			} else { // opening a FIFO blocks, like a read from a hung disk
				must(syscall.Mkfifo(p.At(c.state), 0o600))
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			stopped := make(chan error, 1)
			go func() { stopped <- f.stop(ctx, "db") }()
			select {
			case <-exited:
			case <-time.After(5 * time.Second):
				t.Error("the writer is still running")
			}
			fifo, err := os.OpenFile(p.At(c.state), os.O_RDWR, 0)
			must(err, os.Remove(p.At(c.state)))
			must(fifo.Close()) // ends the blocked read
			select {
			case <-stopped:
			case <-time.After(time.Minute):
				t.Error("the stop did not return")
			}
		})
	}
}
