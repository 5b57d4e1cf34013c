package engine

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/forestall/forestall/drivers/owned"
)

// rehearseEvery limits the containers that checks create. A failed rehearsal is repeated at the next check.
const rehearseEvery = 2 * time.Minute

// Network is the option with which a rehearsal tests the same network as an instance uses.
type Network string

// The networks of a rehearsal.
const (
	NoNetwork   Network = "--network=none"
	HostNetwork Network = "--network=host"
	Published   Network = "--publish=127.0.0.1::1"
)

// rehearsals holds the result of the last rehearsal on each network.
type rehearsals struct {
	running sync.Mutex // one slot serves all of them

	mu   sync.Mutex // guards last and its values
	last map[Network]*rehearsal
}

type rehearsal struct {
	began        time.Time // zero if one is due
	err, warning error
}

func (e *Engine) rehearsalDir() string { return owned.PlaceOf(e.DataDir).At("rehearsal") }

// Rehearse starts a container whose program does not exist. That tests the engine's storage, network and
// runtime without running the image. If visit is not nil, it can read the container's new volumes.
func (e *Engine) Rehearse(ctx context.Context, image Image, network Network, visit func(Container) error) error {
	r := &e.rehearsals
	r.running.Lock()
	defer r.running.Unlock()
	const program = gateTarget + "/rehearsal"
	l := Launch{Dir: e.rehearsalDir(), Token: rand.Text()}
	l.Name, l.Args = Name("rehearsal", l.Token), []string{"--pull=never", string(network), "--entrypoint=" + program, image.ID}
	if err := SlotOf(l.Dir).Open(l.Token); err != nil {
		return err
	}
	id, _, err := e.Start(ctx, l)
	if id != "" && (err == nil || containsAny(err.Error(), program)) {
		err = nil
	} else {
		err = fmt.Errorf("its engine cannot start a container: %w; free its disk, or restart its daemon if a firewall was reloaded", err)
	}
	if err == nil && visit != nil {
		var found []Container
		if found, err = inspect[Container](ctx, e, "container", id); err == nil {
			err = visit(found[0])
		}
	}
	_, _ = e.Sweep(ctx, l.Dir) // otherwise the janitor removes it
	return err
}

// Health returns the result of the last rehearsal, and starts one in the background if it is due.
func (e *Engine) Health(image Image, network Network) (problem, warning error) {
	all := &e.rehearsals
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.last == nil {
		all.last = map[Network]*rehearsal{NoNetwork: {}, HostNetwork: {}, Published: {}}
	}
	r := all.last[network]
	if time.Since(r.began) > rehearseEvery {
		r.began = time.Now()
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), rehearseEvery)
			defer cancel()
			err := e.Rehearse(ctx, image, network, nil)
			kept, _ := e.run(ctx, queryWithin, "", "info", "--format", "{{.LiveRestoreEnabled}}") // Podman has no such field
			all.mu.Lock()
			defer all.mu.Unlock()
			if r.err, r.warning = err, nil; err != nil {
				r.began = time.Time{}
			} else if kept == "false" {
				r.warning = errors.New(`each restart of Docker stops its containers; set "live-restore": true in daemon.json`)
			}
		}()
	}
	return r.err, r.warning
}
