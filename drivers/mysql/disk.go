package mysql

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/forestall/forestall/drivers/internal/diskcheck"
	"github.com/forestall/forestall/drivers/owned"
)

// testDisks writes to the directories of the data and the logs.
func (s *server) testDisks() error {
	pid, at := os.Getpid(), s.paths()
	if p := s.running(); p != nil {
		pid = p.PID
		// The server keeps working with its open files, but could not start again.
		if _, err := os.Stat(filepath.Join(at.Data, "mysql")); s.r.Usable && errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s: %w", at.Data, diskcheck.ErrDeleted)
		}
	}
	return diskcheck.Write(pid, s.account, slices.Compact([]string{at.Data, filepath.Dir(at.Binlog), filepath.Dir(at.RelayLog)})...)
}

// disksWork reports whether the running server's recent test writes have succeeded.
func (s *server) disksWork() bool {
	p, other := s.running(), *s
	return p != nil && p.disk.Check(other.testDisks) == diskcheck.State{}
}

// whileWritable runs steps, but ends them when a disk fails. The server would wait for space indefinitely.
func (s *server) whileWritable(ctx context.Context, steps ...func(context.Context) error) error {
	var disks diskcheck.Checker
	other := *s
	if err := disks.Await(ctx, other.testDisks, hungAfter); err != nil {
		return hostFault(err)
	}
	writable, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for owned.Sleep(writable, time.Second) == nil {
			if err := disks.Await(writable, other.testDisks, hungAfter); err != nil {
				cancel(hostFault(err))
			}
		}
	}()
	err := inOrder(writable, steps...)
	if err == nil || ctx.Err() != nil {
		return err
	}
	return cmp.Or(context.Cause(writable), err)
}
