package consensus

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"strings"

	"github.com/hashicorp/go-hclog"
)

// hclogger is the logger interface of the HashiCorp libraries.
type hclogger = hclog.Logger

// logger forwards the libraries' log lines to slog, with their message as the attribute
// "reason". It discards their Trace and Debug levels.
type logger struct {
	out  *slog.Logger
	name string
	args []any
}

func newLogger(out *slog.Logger) hclog.Logger { return logger{out: out} }

// routineErrors are messages that the libraries log as errors, but that occur in every
// leadership transfer, peer restart or stall. They are logged at debug level.
var routineErrors = []string{
	"peer has newer term", "failed to heartbeat to", "failed to appendEntries to", "failed to make requestVote RPC",
	"failed to pipeline appendEntries", "failed to decode incoming command", "failed to flush response", "failed to accept connection",
	"failed to contact", "failed to start pipeline replication to",
}

func (l logger) Log(level hclog.Level, msg string, args ...any) {
	to := slog.LevelDebug
	switch level {
	case hclog.Error:
		to = slog.LevelError
	case hclog.Warn:
		to = slog.LevelInfo // the library's warnings are informational
	case hclog.Info:
		to = slog.LevelDebug
	}
	for _, q := range routineErrors {
		if strings.HasPrefix(msg, q) && !strings.Contains(msg, "stepping down") { // keep the reason why leadership ended
			to = slog.LevelDebug
		}
	}
	ctx := context.Background()
	if !l.out.Enabled(ctx, to) {
		return
	}
	var b strings.Builder
	b.WriteString(msg)
	all := append(append([]any(nil), l.args...), args...)
	for i := 0; i+1 < len(all); i += 2 {
		v := all[i+1]
		if f, ok := v.(hclog.Format); ok && len(f) > 0 {
			if s, ok := f[0].(string); ok {
				v = fmt.Sprintf(s, f[1:]...)
			}
		}
		fmt.Fprintf(&b, " %v=%v", all[i], v)
	}
	l.out.Log(ctx, to, "raft", "reason", b.String())
}

func (l logger) Trace(msg string, args ...any) {}
func (l logger) Debug(msg string, args ...any) {}
func (l logger) Info(msg string, args ...any)  { l.Log(hclog.Info, msg, args...) }
func (l logger) Warn(msg string, args ...any)  { l.Log(hclog.Warn, msg, args...) }
func (l logger) Error(msg string, args ...any) { l.Log(hclog.Error, msg, args...) }

func (logger) IsTrace() bool { return false }
func (logger) IsDebug() bool { return false }
func (logger) IsInfo() bool  { return true }
func (logger) IsWarn() bool  { return true }
func (logger) IsError() bool { return true }

func (l logger) ImpliedArgs() []any { return l.args }

func (l logger) With(args ...any) hclog.Logger {
	l.args = append(append([]any(nil), l.args...), args...)
	return l
}

func (l logger) Name() string { return l.name }
func (l logger) Named(name string) hclog.Logger {
	l.name = strings.TrimPrefix(l.name+"."+name, ".")
	return l
}
func (l logger) ResetNamed(name string) hclog.Logger { l.name = name; return l }
func (logger) SetLevel(hclog.Level)                  {}
func (logger) GetLevel() hclog.Level                 { return hclog.Info }

func (l logger) StandardLogger(opts *hclog.StandardLoggerOptions) *log.Logger {
	return log.New(l.StandardWriter(opts), "", 0)
}

func (l logger) StandardWriter(*hclog.StandardLoggerOptions) io.Writer { return lines{l} }

type lines struct{ to logger }

func (w lines) Write(b []byte) (int, error) {
	w.to.Info(strings.TrimSpace(string(b)))
	return len(b), nil
}
