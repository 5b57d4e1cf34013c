package systemd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/command"
)

// follower copies a unit's new journal entries to the resource's log. It uses
// journalctl, because the journal's library needs cgo.
type follower struct {
	unit    string
	place   owned.Place
	problem atomic.Pointer[string] // nil while the journal is being read
}

func (f *follower) run(ctx context.Context) {
	for {
		f.problem.Store(nil)
		f.problem.Store(new(fmt.Sprintf("cannot read the journal of %s: %v; run the agent as root or in the group systemd-journal", f.unit, f.follow(ctx))))
		if owned.Sleep(ctx, 10*time.Second) != nil {
			return
		}
	}
}

func (f *follower) follow(ctx context.Context) (err error) {
	if err := os.Mkdir(f.place.Log(), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	log, err := f.place.OpenLog("stderr")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, log.Close()) }()
	if err := checkJournalAccess(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stderr := &command.Output{Most: 512}
	// Without --all, journalctl prints null for a field of more than 4096 bytes.
	c := command.New(ctx, []string{"journalctl", "--follow", "--since=now", "--no-tail", "--all", "--output=json", "--output-fields=MESSAGE,PRIORITY", "--unit=" + f.unit})
	c.Stderr, c.SysProcAttr.Pdeathsig = stderr, syscall.SIGKILL
	entries, err := c.StdoutPipe()
	if err = cmp.Or(err, c.Start()); err != nil {
		return err
	}
	err = copyEntries(log, entries)
	cancel()
	return fmt.Errorf("%w (journalctl: %w %q)", err, cmp.Or(c.Wait(), os.ErrProcessDone), stderr)
}

// checkJournalAccess returns an error if the agent may read only its own user's journal, in which
// journalctl would silently find nothing. The queries themselves cannot use --system: it skips the
// files in which a persistent journal stores the output of units with a UID from 1000.
func checkJournalAccess(ctx context.Context) error {
	if os.Geteuid() == 0 {
		return nil
	}
	c, stderr := command.New(ctx, []string{"journalctl", "--system", "--lines=0"}), &command.Output{Most: 512}
	if c.Stderr = stderr; c.Run() != nil {
		return fmt.Errorf("journalctl: %q", stderr)
	}
	return nil
}

// maxEntry is the number of bytes of a journal entry that are copied.
const maxEntry = 2048

// copyEntries writes one log line per journal entry, and marks entries of priority err or
// worse as errors. Other entries are classified later by their text, because a service's plain
// output always has priority info.
func copyEntries(log io.Writer, entries io.Reader) error {
	for decoder := json.NewDecoder(entries); ; {
		var entry struct{ Message, Priority json.RawMessage }
		if err := decoder.Decode(&entry); err != nil {
			return err
		}
		line, _, _ := strings.Cut(field(entry.Message), "\n")
		line = line[:min(len(line), maxEntry)]
		if priority := field(entry.Priority); priority != "" && priority <= "3" {
			line = "error: " + line
		}
		if _, err := io.WriteString(log, line+"\n"); err != nil {
			return err
		}
	}
}

// field decodes a journal field. Text with control characters is an array of bytes.
// A field that occurs more than once is an array of values, of which the first counts.
func field(raw json.RawMessage) (text string) {
	var values []json.RawMessage
	if json.Unmarshal(raw, &text) == nil || json.Unmarshal(raw, &values) != nil || len(values) == 0 {
		return text
	}
	var bytes []byte
	if json.Unmarshal(raw, &bytes) == nil {
		return string(bytes)
	}
	return field(values[0])
}

// journalTail returns a unit's last journal entries, for an error message.
func journalTail(ctx context.Context, unit string) string {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	out := &command.Output{Most: 1024}
	c := command.New(ctx, []string{"journalctl", "--lines=6", "--output=cat", "--unit=" + unit})
	c.Stdout = out
	if err := c.Run(); err != nil {
		return "see journalctl --unit " + unit
	}
	return forestall.QuoteOutput(out.String())
}
