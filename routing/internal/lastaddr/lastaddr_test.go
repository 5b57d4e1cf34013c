package lastaddr

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestLastAddressIsUsedWhileDNSIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answers := make(chan string, 1)
		var reached string
		d := &Dialer{
			LookUp: func(ctx context.Context, _ string) (all []netip.Addr, err error) {
				switch answer := <-answers; answer {
				case "hangs":
					<-ctx.Done()
				case "fails":
				default:
					for ip := range strings.FieldsSeq(answer) {
						all = append(all, netip.MustParseAddr(ip))
					}
					return all, nil
				}
				return nil, errors.New("no answer")
			},
			Connect: func(ctx context.Context, _, resolved string) (net.Conn, error) {
				if reached = resolved; strings.HasPrefix(resolved, "[") { // IPv6 is filtered
					<-ctx.Done()
				}
				return nil, ctx.Err()
			},
		}
		file := filepath.Join(t.TempDir(), "addresses.json")
		d.Changed = func() {
			if err := d.Save(file); err != nil {
				t.Error(err)
			}
		}
		for _, c := range []struct {
			answer, want string
			took         time.Duration
		}{
			{"fails", "", 0},
			{"2001:db8::1 192.0.2.1", "192.0.2.1:80", time.Second / 2},
			{"fails", "192.0.2.1:80", 0},
			{"hangs", "192.0.2.1:80", patience},
			{"192.0.2.2", "192.0.2.2:80", 0},
		} {
			answers <- c.answer
			began := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			if _, err := d.Dial(ctx, "db1:80"); (err != nil) != (c.want == "") || reached != c.want || time.Since(began) != c.took {
				t.Errorf("%s: reached %q after %s: %v", c.answer, reached, time.Since(began), err)
			}
			cancel()
			time.Sleep(time.Minute)
		}
		answers <- "fails"
		restarted := &Dialer{LookUp: d.LookUp, Connect: d.Connect}
		loaded := restarted.Load(file)
		if _, err := restarted.Dial(t.Context(), "db1:81"); err != nil || reached != "192.0.2.2:81" {
			t.Errorf("after a restart: reached %q: %v, %v", reached, loaded, err)
		}
	})
}
