// Package accesslog writes a line of JSON for each request. A slow or full disk loses lines, but delays no client.
package accesslog

import (
	"bytes"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

const (
	writeEvery = 100 * time.Millisecond
	maxPending = 4 << 20 // bytes
)

// Entry describes a request or connection that has ended.
type Entry struct {
	Time     time.Time `json:"time"`
	Group    string    `json:"group"`
	Resource string    `json:"resource,omitempty"`
	Client   string    `json:"client"`
	Protocol string    `json:"protocol"`
	Method   string    `json:"method,omitempty"`
	Host     string    `json:"host,omitempty"`
	Path     string    `json:"path,omitempty"`
	Status   int       `json:"status,omitempty"`
	GRPC     string    `json:"grpc_status,omitempty"`
	Outcome  string    `json:"outcome"`
	Seconds  float64   `json:"seconds"`
	Bytes    int64     `json:"bytes"`
	Attempts int       `json:"attempts,omitempty"`
}

// Log appends to a file. It opens the file for each batch, so that rotation needs no signal.
type Log struct {
	Path    string
	Errors  *slog.Logger
	Dropped atomic.Uint64 // lines

	mu      sync.Mutex // guards pending and due
	pending bytes.Buffer
	due     bool // a flush is scheduled

	writing sync.Mutex // orders the batches, and guards failing
	failing bool
}

// Add queues a line.
func (l *Log) Add(e Entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pending.Len() > maxPending || json.NewEncoder(&l.pending).Encode(e) != nil {
		l.Dropped.Add(1)
	} else if !l.due {
		l.due = true
		time.AfterFunc(writeEvery, l.flush)
	}
}

// Close writes the queued lines, unless that takes more than a second.
func (l *Log) Close() {
	done := make(chan struct{})
	go func() { l.flush(); close(done) }()
	select {
	case <-done:
	case <-time.After(time.Second):
	}
}

func (l *Log) flush() {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.mu.Lock()
	batch := l.pending.Bytes()
	l.pending, l.due = bytes.Buffer{}, false
	l.mu.Unlock()
	if len(batch) == 0 {
		return
	}
	n := 0
	f, err := os.OpenFile(l.Path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o640)
	if err == nil {
		n, err = f.Write(batch)
		err = errors.Join(err, f.Close())
	}
	if l.Dropped.Add(uint64(bytes.Count(batch[n:], []byte{'\n'}))); err != nil && !l.failing {
		l.Errors.Warn("cannot write the access log; check access_log in the agent configuration", "err", err)
	}
	l.failing = err != nil
}
