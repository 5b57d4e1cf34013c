package engine

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/forestall/forestall/drivers/owned"
)

const (
	// rehearseEvery limits the containers that checks create. A failed rehearsal is repeated at the next check.
	rehearseEvery = 2 * time.Minute
	// awaitRehearsal is how long a check waits for the first result.
	awaitRehearsal = 3 * time.Second
)

// Network is the option with which a rehearsal tests the same network as an instance uses.
type Network string

// The networks of a rehearsal.
const (
	NoNetwork   Network = "--network=none"
	HostNetwork Network = "--network=host"
	Published   Network = "--publish=127.0.0.1::1"
)

// rehearsals holds the last results of the checks.
type rehearsals struct {
	turn sync.Mutex // checks run one at a time

	mu   sync.Mutex            // guards last and its values
	last map[string]*rehearsal // by image and network
}

type rehearsal struct {
	began        time.Time
	running      bool
	known        context.Context // done after the first result
	finish       context.CancelFunc
	err, warning error
}

// Rehearse starts a container whose program does not exist. That tests the engine's storage, network and
// runtime without running the image. If visit is not nil, it can read the container's new volumes.
func (e *Engine) Rehearse(ctx context.Context, image Image, network Network, visit func(Container) error) error {
	const program = gateTarget + "/rehearsal"
	token := rand.Text()
	l := Launch{
		Dir: owned.PlaceOf(e.DataDir).At(token), Name: Name("rehearsal", token), Token: token,
		Args: []string{"--pull=never", "--user=0:0", ScratchOption, string(network), "--entrypoint=" + program, image.ID},
	}
	e.reserved.Store(l.Dir, true)
	defer e.reserved.Delete(l.Dir)
	if err := SlotOf(l.Dir).Open(token); err != nil {
		return err
	}
	started, _, err := e.Start(ctx, l)
	id := started.ID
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
	return errors.Join(err, SlotOf(l.Dir).Remove())
}

// Health returns the result of the image's last rehearsal, and starts one in the background if it is due.
func (e *Engine) Health(ctx context.Context, image Image, network Network) (problem, warning error) {
	all, key := &e.rehearsals, image.ID+string(network)
	all.mu.Lock()
	maps.DeleteFunc(all.last, func(_ string, r *rehearsal) bool { return !r.running && time.Since(r.began) > 5*rehearseEvery })
	r := all.last[key]
	if r == nil {
		if r = (&rehearsal{}); all.last == nil {
			all.last = map[string]*rehearsal{}
		}
		r.known, r.finish = context.WithCancel(context.Background())
		all.last[key] = r
	}
	if !r.running && (r.err != nil || time.Since(r.began) > rehearseEvery) {
		r.began, r.running = time.Now(), true
		go e.check(r, image, network)
	}
	all.mu.Unlock()
	select {
	case <-r.known.Done():
	case <-time.After(awaitRehearsal):
	case <-ctx.Done():
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	return r.err, r.warning
}

func (e *Engine) check(r *rehearsal, image Image, network Network) {
	all := &e.rehearsals
	all.turn.Lock()
	defer all.turn.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), rehearseEvery)
	defer cancel()
	err := e.Rehearse(ctx, image, network, nil)
	kept, _ := e.run(ctx, queryWithin, "", "info", "--format", "{{.LiveRestoreEnabled}}") // Podman has no such field
	all.mu.Lock()
	defer all.mu.Unlock()
	if r.err, r.warning, r.running = err, nil, false; kept == "false" {
		r.warning = errors.New(`each restart of Docker stops its containers; set "live-restore": true in daemon.json`)
	}
	r.finish()
}
