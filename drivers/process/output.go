package process

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
)

// streams are the names of an instance's log files.
var streams = [2]string{"stdout", "stderr"}

// openLog opens a log file for appending. It belongs to a, so that the workload
// can reopen it as /dev/stdout.
func openLog(p owned.Place, name string, a owned.Account) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(p.Log(), name), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	if err := a.Own(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

func logSizes(p owned.Place) (sizes [2]int64) {
	for i, name := range streams {
		if st, err := os.Stat(filepath.Join(p.Log(), name)); err == nil {
			sizes[i] = st.Size()
		}
	}
	return sizes
}

// postMortem describes how the main process ended: its exit status, the limits
// that may have caused that, and its last output.
func (d *Driver) postMortem(ref drivers.Ref, r record) string {
	if r.PID == 0 || r.Launch == "" { // never started, or stopped on purpose
		return d.exitSuffix(ref.Resource)
	}
	parts, limits := []string{d.exitSuffix(ref.Resource)}, ref.Spec.Process.Limits
	if d.watch.Exit(ref.Resource) == "exited with status 0" {
		parts = append(parts, "the command must stay in the foreground and must not daemonize")
	}
	if limits.Memory > 0 {
		how := "RLIMIT_DATA, which counts all private writable mappings, not only resident memory"
		if r.Container.ID != "" && hasMemoryController() {
			how = "the container's cgroup"
		} else if cg := d.group(ref.Resource); cg != "" {
			if _, err := os.Stat(filepath.Join(cg, "memory.max")); err == nil {
				how = "cgroup memory.max"
			}
		}
		parts = append(parts, fmt.Sprintf("process.limits.memory is %s (%s)", limits.Memory, how))
	}
	if limits.OpenFiles > 0 {
		parts = append(parts, fmt.Sprintf("process.limits.open_files is %d", limits.OpenFiles))
	}
	return strings.Join(append(parts, lastOutput(ref, r)), "; ")
}

// lastOutput quotes the end of what the instance has written since its last start.
func lastOutput(ref drivers.Ref, r record) string {
	p := owned.PlaceOf(ref.Dir)
	var parts []string
	for i, size := range logSizes(p) {
		from := r.LogStart[i]
		if from > size { // rotated since
			from = 0
		}
		f, err := os.Open(filepath.Join(p.Log(), streams[i]))
		if err != nil {
			continue
		}
		b := make([]byte, min(size-from, 32<<10))
		n, _ := f.ReadAt(b, size-int64(len(b))) // quote whatever was read
		_ = f.Close()
		if text := excerpt(string(b[:n])); text != "" {
			parts = append(parts, streams[i]+": "+forestall.QuoteOutput(text))
		}
	}
	return cmp.Or(strings.Join(parts, "; "), "no output on stdout or stderr")
}

// excerpt returns the last lines of output, without the frames of a stack trace.
func excerpt(output string) string {
	const maxLines, maxLine, maxBytes = 5, 200, 400
	var lines []string
	for raw := range strings.Lines(output) {
		line := strings.TrimSpace(raw)
		if frame := raw[0] == '\t' || strings.HasPrefix(line, "at "); frame || strings.Trim(line, "#") == "" {
			continue
		}
		lines = append(lines, line[:min(len(line), maxLine)])
		if strings.HasPrefix(line, "fatal error:") || strings.HasPrefix(line, "panic:") {
			break // Go prints the cause before the stacks
		}
	}
	for len(lines) > maxLines || len(strings.Join(lines, "")) > maxBytes {
		lines = lines[1:]
	}
	return strings.Join(lines, " | ")
}
