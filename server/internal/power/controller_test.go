package power

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall"
)

func TestConfirmationEndsWhenTheAgentReportsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		back := began.Add(10 * time.Second)
		c := New(Config{
			Devices: map[forestall.NodeID][]Device{"n1": {{Agent: "fence_dummy", Options: map[string]string{"status_file": write(t, "on")}, Timeout: time.Minute}}},
			Confirm: func(context.Context) error { return nil }, Checked: func(forestall.NodeID, error) {}, Log: slog.New(slog.DiscardHandler),
			LastReport: func(forestall.NodeID) time.Time {
				if time.Now().Before(back) {
					return began
				}
				return back
			},
		})
		go c.Run(t.Context())
		time.Sleep(time.Second)
		for _, want := range []bool{false, true, false} { // requested, confirmed, powered on again
			if off, status := c.Off("n1", began); off != want {
				t.Errorf("after %s: off is %v: %s", time.Since(began), off, status)
			}
			time.Sleep(5 * time.Second)
		}
	})
}
