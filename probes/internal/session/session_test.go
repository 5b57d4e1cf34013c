package session

import (
	"net"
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
