package main

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/forestall/forestall/jepsen-style-tests/host"
)

// journal copies an agent's output from a named pipe to a log file, as journald does. The file
// is not on the simulated host's disk, so it survives every fault. The method hang blocks the
// agent's log writes, as a hung disk would.
type journal struct {
	pipe, log *os.File
	stopped   chan struct{} // closed when copying has stopped
}

// newJournal creates the pipe base.pipe and starts copying to base.log.
func newJournal(base string) (*journal, error) {
	if err := syscall.Mkfifo(base+".pipe", 0o600); err != nil {
		return nil, err
	}
	pipe, err := os.OpenFile(base+".pipe", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	log, err := os.OpenFile(base+".log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, errors.Join(err, pipe.Close())
	}
	j := &journal{pipe: pipe, log: log}
	return j, j.resume()
}

// resume starts copying. It drops the padding that hang wrote.
func (j *journal) resume() error {
	stopped := make(chan struct{})
	j.stopped = stopped
	err := j.pipe.SetDeadline(time.Time{})
	go func() {
		defer close(stopped)
		buffer := make([]byte, 1<<16)
		for {
			n, err := j.pipe.Read(buffer)
			if err != nil {
				return
			}
			_, _ = j.log.Write(bytes.ReplaceAll(buffer[:n], []byte{0}, nil)) // the agent must not block if this fails
		}
	}()
	return err
}

// hang stops copying and fills the pipe, so that the next write to it blocks.
func (j *journal) hang() error {
	if err := j.pipe.SetReadDeadline(time.Now()); err != nil {
		return err
	}
	<-j.stopped
	raw, err := j.pipe.SyscallConn()
	if err != nil {
		return err
	}
	var full error
	err = raw.Control(func(fd uintptr) {
		for padding := make([]byte, os.Getpagesize()); full == nil; {
			_, full = syscall.Write(int(fd), padding)
		}
	})
	if errors.Is(full, syscall.EAGAIN) {
		return err
	}
	return errors.Join(err, full)
}

func (j *journal) close() error {
	err := j.pipe.Close()
	<-j.stopped
	return errors.Join(err, j.log.Close())
}

// journaled is a host whose program logs to a journal.
type journaled struct {
	*host.Host
	journal *journal
}

// Command redirects the program's output to the journal.
func (h journaled) Command(args []string) []string {
	return h.Host.Command(slices.Concat([]string{"/bin/sh", "-c", `exec "$@" >"$0" 2>&1`, h.journal.pipe.Name()}, args))
}
