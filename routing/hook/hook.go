// Package hook sends a group's route to an external program or webhook. Each request
// carries the route's epoch and version, and the receiver acknowledges it by returning
// them. The receiver should reject routes older than its current one.
//
// A hook provides no fencing, because Forestall cannot verify what the receiver does.
package hook

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/routing/follow"
)

// Config describes the receiver of one group's route. Set either Command or URL.
type Config struct {
	Group     forestall.GroupID
	Command   []string // a program and its arguments, without a shell
	URL       string
	TokenFile string // optional file with a bearer token for URL, read on each request
	Reassert  bool   // resend the route after an external change
	// Last are the routes known before a restart.
	Last []forestall.Route
	Log  *slog.Logger
}

// The things that a receiver is asked.
const (
	apply = "apply" // lead where this route says
	read  = "read"  // say which route is in force
)

// within bounds one call. Nobody waits for it longer than follow says.
const within = 10 * time.Second

// lookEvery is how soon another's change is seen.
const lookEvery = 10 * time.Second

// pace is that of further tries of what went wrong.
var pace = backoff.Policy{Min: time.Second, Max: 30 * time.Second}

// receiver is a follow.Place.
type receiver struct {
	name     string
	call     func(ctx context.Context, verb string, order []byte) (answer []byte, err error)
	reassert bool
	silent   atomic.Bool // it acknowledged nothing when it was ordered something last

	asked forestall.Route // last
	done  bool            // it took that
	fault error           // what came of it
	next  time.Time       // when to ask again
	tries int             // that went wrong, in a row
}

// New returns a sink for one receiver.
func New(cfg Config) *follow.Sink {
	p := &receiver{reassert: cfg.Reassert}
	if len(cfg.Command) > 0 {
		p.name, p.call = "program "+cfg.Command[0], program(cfg.Command).call
	} else {
		p.name, p.call = "webhook of "+host(cfg.URL), web{cfg.URL, cfg.TokenFile}.call
	}
	return follow.New(follow.Config{Places: map[forestall.GroupID]follow.Place{cfg.Group: p}, Last: cfg.Last, Within: within, Log: cfg.Log})
}

func (p *receiver) String() string {
	if p.silent.Load() {
		return p.name + " (no acknowledgement)"
	}
	return p.name
}

// Fit sends r if it is new. Otherwise it periodically checks that r is still applied.
func (p *receiver) Fit(ctx context.Context, r forestall.Route) ([]forestall.EndpointStatus, error) {
	if r.Epoch != p.asked.Epoch || r.Version != p.asked.Version {
		p.asked, p.done, p.tries, p.next = r, false, 0, time.Time{}
	}
	if time.Now().Before(p.next) {
		return nil, p.fault
	}
	if p.fault = p.see(ctx, r); p.done {
		p.tries, p.next = 0, time.Now().Add(lookEvery)
	} else {
		p.next = time.Now().Add(pace.Delay(p.tries))
		p.tries++
	}
	return nil, p.fault
}

// see orders r or looks after it, and says why it is not in force.
func (p *receiver) see(ctx context.Context, r forestall.Route) error {
	if !p.done {
		return p.order(ctx, r)
	}
	if p.silent.Load() {
		return nil
	}
	has, err := p.ask(ctx, read, r)
	if err != nil {
		return err
	}
	fault := differs(has, r)
	if fault == nil || !p.reassert || errors.Is(fault, forestall.ErrConflict) {
		return fault
	}
	p.done = false
	return p.order(ctx, r)
}

func (p *receiver) order(ctx context.Context, r forestall.Route) error {
	has, err := p.ask(ctx, apply, r)
	if err != nil {
		return err
	}
	p.silent.Store(has == nil)
	if has != nil {
		err = differs(has, r)
	}
	p.done = err == nil
	return err
}

// ask returns the route that the receiver says is in force; nil: it says none.
func (p *receiver) ask(ctx context.Context, verb string, r forestall.Route) (*forestall.Route, error) {
	r.Listen = forestall.ListenSpec{} // where agents offer it is nothing to others
	order, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	answer, err := p.call(ctx, verb, order)
	if ctx.Err() != nil {
		return nil, fmt.Errorf("%w within %v: %w", follow.ErrUnreachable, within, ctx.Err())
	}
	if err != nil {
		return nil, err
	}
	var has forestall.Route
	if json.Unmarshal(answer, &has) != nil || has.Version == 0 { // words for people acknowledge nothing
		return nil, nil
	}
	return &has, nil
}

// differs says how what is in force is not r. A receiver need not name endpoints.
// One that has a newer route is right, and forestall.ErrConflict.
func differs(has *forestall.Route, r forestall.Route) error {
	if has == nil {
		return errors.New("the receiver no longer reports its current route")
	}
	has.Group = r.Group
	if news, err := routing.Supersedes(r, *has); err != nil {
		return fmt.Errorf("the receiver has a newer route: %w", err)
	} else if news {
		return fmt.Errorf("the receiver has version %d of epoch %d, not version %d of epoch %d", has.Version, has.Epoch, r.Version, r.Epoch)
	}
	if has.Endpoints == nil {
		return nil
	}
	byName := func(a, b forestall.Endpoint) int { return cmp.Compare(a.Resource, b.Resource) }
	has.Endpoints = slices.SortedFunc(slices.Values(has.Endpoints), byName)
	if !routing.SameWeights(*has, r) {
		return fmt.Errorf("the receiver routes to %s, not to %s", words(has.Endpoints), words(r.Endpoints))
	}
	return nil
}

func words(ends []forestall.Endpoint) string {
	out := "nobody"
	for i, e := range ends {
		if i == 0 {
			out = ""
		} else {
			out += ", "
		}
		out += fmt.Sprintf("%s at %s with weight %d", e.Resource, e.Address, e.Weight)
	}
	return out
}

// Forget leaves the receiver's route unchanged.
func (p *receiver) Forget(context.Context) error {
	p.asked, p.done = forestall.Route{}, false
	return nil
}
