package session

import (
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/probes"
)

func TestTimeoutBecomesNoSessionOnlyIfServerBeginsNone(t *testing.T) {
	for first, want := range map[string]forestall.ProbeFailure{"": forestall.ProbeNoSession, "E": forestall.ProbeNoSession, "N": forestall.ProbeNoResponse} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		s := &server{patience: 300 * time.Millisecond}
		if first != "" {
			s.patience = time.Minute
			go func() {
				if c, err := l.Accept(); err == nil {
					_, _ = c.Write([]byte(first))
					c.Close()
				}
			}()
		}
		address := l.Addr().String()
		w := Watch{Refusal: "E", servers: map[string]*server{address: s}}
		w.check(t.Context(), address, s)
		if got := w.Refine(t.Context(), address, probes.Result{Failure: forestall.ProbeNoResponse}); got.Failure != want {
			t.Errorf("first byte %q: %+v", first, got)
		}
		if got := w.Refine(t.Context(), address, probes.Result{}); got.Failure != "" {
			t.Errorf("a passing probe: %+v", got)
		}
	}
}

func TestOverloadedServerIsNotCheckedAfterEveryTimeout(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var checks atomic.Int32
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			checks.Add(1)
			_, _ = c.Write([]byte("N"))
			_ = c.Close()
		}
	}()
	var w Watch
	for range 10 {
		w.Refine(t.Context(), l.Addr().String(), probes.Result{Failure: forestall.ProbeNoResponse})
		time.Sleep(20 * time.Millisecond)
	}
	if n := checks.Load(); n > 1 {
		t.Errorf("%d connections in addition to the probes", n)
	}
}
