package redis

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/testkit/conformance"
)

// pause keeps the server from responding for longer than one status check.
func pause(t *testing.T, ref drivers.Ref) {
	t.Helper()
	if _, err := admin(t, ref, "CLIENT", "PAUSE", "2000", "ALL"); err != nil {
		t.Fatal(err)
	}
}

func TestServerThatResumesDuringACheckIsNotReportedAsBusy(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	writer, _, _ := b.pair(t)
	server, _ := dirOf(writer.Dir).server()
	pause(t, writer) // stands for the backlog after the suspension
	if err := server.Signal(unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	conformance.Until(t, "the server is suspended", func() bool {
		now, _ := dirOf(writer.Dir).server()
		return now.Stopped()
	})
	time.AfterFunc(queryTimeout*3/4, func() { _ = server.Signal(unix.SIGCONT) })
	if o := b.Observe(t, writer); o.Running == "yes" && !o.Ready {
		t.Errorf("%+v", o)
	}
}

func TestWriteOfAnEarlierStallIsNoSignOfLife(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	writer, _, at := b.pair(t)
	for range 2 {
		pause(t, writer)
		if o := b.Observe(t, writer); o.Commits && !o.Ready {
			t.Errorf("%+v", o)
		}
		must(t, at.Address, "PING") // waits for the end of the pause
		b.Observe(t, writer)
	}
}
