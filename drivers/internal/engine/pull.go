package engine

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/discovered"
)

const (
	// pullWithin ends a stalled pull. The engines print nothing while they download a layer.
	pullWithin = 30 * time.Minute
	// keepPull is how long the result of a pull is kept for a caller that has stopped waiting. It is
	// also the interval at which checks repeat a failed pull.
	keepPull = 15 * time.Second
	// abandonAfter is the pause between two calls after which the second belongs to a new request.
	abandonAfter = 2 * time.Second
)

// pulls holds the running and recent pulls. A pull outlives its caller, so that a large image arrives
// even if a task expires meanwhile.
type pulls struct {
	mu     sync.Mutex // guards byName, and the fields of its values that change
	byName map[string]*pull
}

type pull struct {
	began, ended time.Time
	awaited      time.Time // when a caller last waited for it
	abandoned    bool      // its tag may have moved before the present request
	repeated     bool      // it follows an abandoned pull, and is used even if its caller is slow
	line         string    // the engine's latest output
	digest       string
	done         chan struct{}
	err          error
	earlier      error // of the preceding attempt
}

// start returns the pull of an image, which it starts unless there is a recent one.
func (e *Engine) start(name forestall.Image) *pull {
	all := &e.pulls
	all.mu.Lock()
	defer all.mu.Unlock()
	last := all.byName[name.String()]
	maps.DeleteFunc(all.byName, func(_ string, p *pull) bool { return !p.ended.IsZero() && time.Since(p.ended) > keepPull })
	if p := all.byName[name.String()]; p != nil {
		return p
	}
	p := &pull{began: time.Now(), awaited: time.Now(), done: make(chan struct{}), line: "waiting for the registry"}
	if last != nil {
		p.earlier = last.err
	}
	if all.byName == nil {
		all.byName = map[string]*pull{}
	}
	all.byName[name.String()] = p
	go func() {
		err := e.download(name, func(line string) {
			all.mu.Lock()
			defer all.mu.Unlock()
			if p.line = line; strings.HasPrefix(line, "Digest: sha256:") {
				p.digest = strings.TrimPrefix(line, "Digest: ")
			}
		})
		all.mu.Lock()
		defer all.mu.Unlock()
		p.err, p.ended = err, time.Now()
		close(p.done)
	}()
	return p
}

func (e *Engine) download(name forestall.Image, report func(line string)) error {
	const load = "an image that is in no registry must be loaded on each node"
	if localOnly(name) {
		return fmt.Errorf("%s is not on this node; %s", name, load)
	}
	ctx, cancel := context.WithTimeout(context.Background(), pullWithin)
	defer cancel()
	cmd, err := e.command(ctx, "pull", name.String())
	if err != nil {
		return err
	}
	output, writer := io.Pipe()
	cmd.Stdout, cmd.Stderr = writer, writer
	go func() { writer.CloseWithError(cmd.Run()) }()
	lines, last := bufio.NewScanner(output), ""
	for lines.Scan() {
		last = cmp.Or(oneLine(lines.Text()), last)
		report(last)
	}
	remedy := "check that this node can reach the registry"
	registry, _, _ := strings.Cut(name.Repository, "/")
	switch err := errors.Join(lines.Err(), output.Close()); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		last = fmt.Sprintf("not finished after %v", pullWithin)
	case containsAny(last, "unauthorized", "access denied", "denied:", "authentication required", "no basic auth", "forbidden"):
		remedy = fmt.Sprintf("the registry denied access, so check the name, and run %s login %s as root on this node", filepath.Base(cmd.Path), registry)
	case containsAny(last, "no matching manifest", "no image found in"):
		remedy = "the image has no variant for this node's architecture, so build one, or exclude the node with hosts"
	case containsAny(last, "manifest unknown", "name unknown", "not found"):
		remedy = "the registry has no such image, so check its name and tag; " + load
	case containsAny(last, "no space left"):
		remedy = "free disk space for the engine, for example by removing unused images"
	}
	return fmt.Errorf("pull %s: %s; %s", name, cmp.Or(last, "failed without output"), remedy)
}

// Pull asks the registry for an image, and waits for up to patience. It returns the digest if the engine
// has printed it. The error wraps forestall.ErrPulling if the pull is still running.
func (e *Engine) Pull(ctx context.Context, name forestall.Image, patience time.Duration) (digest string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for all, repeated := &e.pulls, false; ; repeated = true {
		p := e.start(name)
		all.mu.Lock()
		p.repeated = p.repeated || repeated
		p.abandoned = p.abandoned || name.Digest == "" && !p.repeated && time.Since(p.awaited) > abandonAfter
		all.mu.Unlock()
		select {
		case <-p.done:
		case <-ctx.Done():
		}
		all.mu.Lock()
		if p.awaited = time.Now(); !p.ended.IsZero() && all.byName[name.String()] == p {
			delete(all.byName, name.String()) // the tag may have moved by the next call
		}
		state := *p
		all.mu.Unlock()
		if state.ended.IsZero() {
			return "", discovered.Progress(fmt.Sprintf("pulling %s for %v: %s", name, time.Since(state.began).Round(time.Second), state.line))
		} else if !state.abandoned {
			return state.digest, state.err
		}
	}
}

// Prefetch pulls a missing image in the background. It returns the error of the last attempt, or nil.
func (e *Engine) Prefetch(name forestall.Image) error {
	p := e.start(name)
	e.pulls.mu.Lock()
	defer e.pulls.mu.Unlock()
	if p.ended.IsZero() {
		return p.earlier
	} else if p.err == nil { // it has been removed since
		delete(e.pulls.byName, name.String())
	}
	return p.err
}

// Ensure returns a local image, which it pulls only if it is missing.
func (e *Engine) Ensure(ctx context.Context, name forestall.Image, report func(string)) (Image, error) {
	image, err := e.Find(ctx, name)
	for pulled := 0; errors.Is(err, ErrNoImage) && pulled < 2; { // the first result may be that of an earlier pull
		switch _, pullErr := e.Pull(ctx, name, time.Second); {
		case errors.Is(pullErr, forestall.ErrPulling) && ctx.Err() == nil:
			report(pullErr.Error())
		case pullErr != nil:
			return image, errors.Join(errors.New(pullErr.Error()), ctx.Err())
		default:
			image, err = e.Find(ctx, name)
			pulled++
		}
	}
	if err == nil {
		e.Keep(ctx, name, image)
	}
	return image, err
}
