package bubble

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
)

// keptLines is the minimum number of log lines that are kept for a failing test.
const keptLines = 400

// journal keeps the newest lines of all logs, in order.
type journal struct {
	mu    sync.Mutex // guards lines
	lines []string
	quiet atomic.Bool // a failed test does not print the lines
}

func (j *journal) add(line string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.lines = append(j.lines, line)
	if len(j.lines) >= 2*keptLines {
		j.lines = append([]string(nil), j.lines[keptLines:]...)
	}
}

func (j *journal) String() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return strings.Join(j.lines, "\n")
}

// logger returns the logger of one process. onLog, if not nil, receives every record.
func (j *journal) logger(process string, onLog func(message string, attrs map[string]slog.Value)) *slog.Logger {
	return slog.New(handler{journal: j, process: process, onLog: onLog})
}

// handler implements slog.Handler for levels from info up.
type handler struct {
	journal *journal
	process string
	onLog   func(string, map[string]slog.Value)
	with    []slog.Attr
}

func (h handler) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelInfo }

func (h handler) Handle(_ context.Context, r slog.Record) error {
	attrs := map[string]slog.Value{}
	var b strings.Builder
	fmt.Fprintf(&b, "%s %-8s %s %s", r.Time.Format("15:04:05.000"), h.process, r.Level, r.Message)
	add := func(a slog.Attr) bool {
		attrs[a.Key] = a.Value.Resolve()
		fmt.Fprintf(&b, " %s=%v", a.Key, attrs[a.Key])
		return true
	}
	for _, a := range h.with {
		add(a)
	}
	r.Attrs(add)
	h.journal.add(b.String())
	if h.onLog != nil {
		h.onLog(r.Message, attrs)
	}
	return nil
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	h.with = append(h.with[:len(h.with):len(h.with)], attrs...)
	return h
}

func (h handler) WithGroup(string) slog.Handler { return h }
