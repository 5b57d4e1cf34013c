package snmp

import (
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/net/snmp"
)

// keepChecker is how long a device's cached SNMP interface table rows are kept after its last
// probe.
const keepChecker = 10 * time.Minute

// device identifies a probed endpoint.
type device struct {
	resource forestall.ResourceID
	address  string
}

// idleChecker is a device's cached snmp.Checker, with the timer that discards it if no further
// probe runs.
type idleChecker struct {
	snmp.Checker
	expiry *time.Timer
}

// checkers maps each device to its *idleChecker.
var checkers sync.Map

// withChecker calls use with exclusive access to the device's checker.
func withChecker(d device, use func(*snmp.Checker) error) error {
	next := &idleChecker{}
	if stored, ok := checkers.LoadAndDelete(d); ok {
		last := stored.(*idleChecker)
		last.expiry.Stop()
		next.Checker = last.Checker
	}
	err := use(&next.Checker)
	next.expiry = time.AfterFunc(keepChecker, func() { checkers.CompareAndDelete(d, next) })
	checkers.Store(d, next)
	return err
}
