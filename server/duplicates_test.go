package server

import (
	"errors"
	"testing"
	"time"

	"github.com/forestall/forestall"
)

func TestOwnersAdmitRestartsAndRejectDuplicates(t *testing.T) {
	const s = time.Second
	var (
		id       = nodeKey{"n1", "key"}
		original = claimant{"boot-1", "10.0.0.1", "10.0.0.1"}
		released = claimant{"", "10.0.0.1", "10.0.0.1"}
		other    = claimant{"boot-2", "10.0.0.2", "10.0.0.2"}
	)
	for _, tt := range []struct {
		name            string
		owner, next     claimant
		reports, renews time.Duration // how long the owner remains active
		admittedAt      time.Duration // -1: it is a duplicate
	}{
		{"restart", original, original, 0, time.Hour, 0},
		{"restart with another address", original, claimant{"boot-1", "10.0.0.1", "10.0.0.9"}, 0, time.Hour, 0},
		{"upgrade", released, original, 0, time.Hour, 0},
		{"downgrade", original, released, 0, time.Hour, 0},
		{"instant reboot", original, other, 0, 0, ownerSilence},
		{"reboot with delayed reports", original, other, 3 * s, 0, 3*s + ownerSilence},
		{"clone", original, other, time.Hour, 0, -1},
		{"clone while the original restarts", original, other, 0, time.Hour, -1},
		{"clone of a running VM", original, claimant{"boot-1", "10.0.0.2", "10.0.0.1"}, time.Hour, 0, -1},
		{"clone of an earlier release", released, claimant{"", "10.0.0.2", "10.0.0.2"}, 10 * s, 0, -1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var o owners
			start := time.Unix(1e9, 0)
			o.reset(start)
			err := o.claim(id, tt.owner, tt.owner.address, false, start)
			if err != nil {
				t.Fatal(err)
			}
			now := start
			for at := time.Duration(0); at < time.Minute; at += s {
				if now = start.Add(at); at <= tt.reports {
					o.report(id, tt.owner, now)
				}
				if at <= tt.renews {
					if err := o.renew(id, tt.owner.boot, tt.owner.source, now); err != nil {
						t.Fatalf("the owner's renewal: %v", err)
					}
				}
				if err = o.claim(id, tt.next, tt.owner.address, false, now); err == nil {
					if at != tt.admittedAt {
						t.Errorf("admitted after %s, want %s", at, tt.admittedAt)
					}
					return
				}
			}
			if tt.admittedAt >= 0 || !errors.Is(err, errDuplicate) {
				t.Fatalf("rejected for a minute: %v", err)
			}
			if err := o.renew(id, tt.next.boot, tt.next.source, now); !errors.Is(err, forestall.ErrPermissionDenied) {
				t.Errorf("the duplicate's renewal: %v", err)
			}
		})
	}
}

func TestNewLeaderWaitsForAgentAtRecordedAddress(t *testing.T) {
	var o owners
	start, id, moved := time.Unix(1e9, 0), nodeKey{"n1", "key"}, claimant{"boot-2", "10.0.0.2", "10.0.0.2"}
	o.reset(start)
	if err := o.claim(id, moved, "10.0.0.1", false, start.Add(time.Second)); !errors.Is(err, forestall.ErrUnavailable) {
		t.Errorf("right after the election: %v", err)
	}
	if err := o.claim(id, moved, "10.0.0.1", false, start.Add(ownerReturn)); err != nil {
		t.Errorf("after %s: %v", ownerReturn, err)
	}
	if err := o.renew(id, "boot-1", "10.0.0.1", start.Add(ownerReturn)); !errors.Is(err, forestall.ErrPermissionDenied) {
		t.Errorf("renewal by the former owner: %v", err)
	}
}
