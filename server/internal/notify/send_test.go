package notify

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/keyring"
	"github.com/forestall/forestall/server/internal/receiver"
	"github.com/forestall/forestall/server/internal/sealed"
)

func (l *memoryLog) Change(ctx context.Context, w rpc.Write, commands ...fsm.Command) (fsm.State, error) {
	err := l.Commit(ctx, w.Caller.Name, commands...)
	return l.State(), err
}

// withStoredReceiver gives r a receiver as release 0.5.0 has stored it, and returns a function that sends to it.
func withStoredReceiver(r *rig, send func(receiver.Target, receiver.Message) *receiver.Failure) func(receiver.Message) *receiver.Failure {
	ca, err := tlsx.NewCA("prod")
	if err != nil {
		r.Fatal(err)
	}
	r.Sealed = &sealed.Store{Raft: r.local, Keys: func() keyring.Ring { return keyring.Ring{CAs: []keyring.Authority{{CA: ca}}} }}
	r.Service.Log = slog.New(slog.DiscardHandler)
	r.Send = func(_ context.Context, t receiver.Target, m receiver.Message) *receiver.Failure { return send(t, m) }
	old := stored{Target: receiver.Target{Kind: receiver.Mail, URL: "smtp://mail.example.com?to=ops@example.com"}}
	record := r.local.State().SecurityRecord(receiverPrefix + "mail")
	if err := r.Sealed.Put(r.Context(), rpc.Write{Caller: rpc.Caller{Name: "ann"}}, record, old, "", ""); err != nil {
		r.Fatal(err)
	}
	return func(m receiver.Message) *receiver.Failure {
		now, err := r.open(r.local.State(), "mail")
		if err != nil {
			r.Fatal(err)
		}
		return r.send(r.Context(), "mail", now, m)
	}
}

func TestStoredMailReceiverRequiresTLSOnceThatHasWorked(t *testing.T) {
	withRig(t, func(r *rig) {
		trusted := false
		send := withStoredReceiver(r, func(t receiver.Target, _ receiver.Message) *receiver.Failure {
			if trusted || strings.HasSuffix(t.URL, "&tls=optional") {
				return nil
			}
			return &receiver.Failure{Reason: "unknown authority", Unverified: true}
		})
		for _, step := range []struct{ trusted, delivered, alerted bool }{{false, true, true}, {true, true, false}, {false, false, false}} {
			trusted = step.trusted
			failure, alerts := send(receiver.Message{Test: &receiver.Test{}}), fmt.Sprint(Alerts(r.local.State(), time.Now()))
			if (failure == nil) != step.delivered || strings.Contains(alerts, "InsecureDefault") != step.alerted {
				t.Errorf("%+v: %v, %s", step, failure, alerts)
			}
		}
	})
}

func TestOpenIncidentKeepsItsKeyWhenItsReceiverGetsAnOrigin(t *testing.T) {
	withRig(t, func(r *rig) {
		origin := ""
		send := withStoredReceiver(r, func(_ receiver.Target, m receiver.Message) *receiver.Failure { origin = m.Origin; return nil })
		before := time.Now()
		time.Sleep(time.Second)
		r.identifyAll(r.Context())
		time.Sleep(time.Second)
		for since, want := range map[time.Time]bool{before: false, time.Now(): true} {
			for _, m := range []receiver.Message{{Alert: &forestall.Alert{Since: since, Ended: time.Now()}}, {Closes: "n", Opened: since}} {
				if _ = send(m); (origin != "") != want {
					t.Errorf("%+v has the origin %q", m, origin)
				}
			}
		}
	})
}
