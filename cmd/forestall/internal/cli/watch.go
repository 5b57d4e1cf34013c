package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
)

// Watch runs fn once. If watch is set, it runs fn again after each change in the cluster, or in the
// group if one is named.
func (env *Env) Watch(ctx context.Context, watch bool, group string, fn func(context.Context, *client.Client) error) error {
	if !watch {
		return env.Call(ctx, fn)
	}
	env.watching = true
	c, err := env.Connect()
	if err != nil {
		return err
	}
	defer c.Close()
	refresh := func() error {
		ctx, cancel := context.WithTimeout(ctx, env.Timeout)
		defer cancel()
		if env.OutIsTerminal && env.Output == "table" {
			fmt.Fprint(env.Out, "\x1b[H\x1b[2J")
		}
		return fn(ctx, c)
	}
	if err := refresh(); err != nil {
		return err
	}
	changed := make(chan struct{}, 1) // changes are coalesced, because each refresh reads the full state
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	done := make(chan struct{})
	go func() {
		defer close(done)
		cancel(c.Follow(ctx, client.Watching{Group: group, Scores: env.Consistency != "stale", Lost: env.ConnectionLost}, func(*forestallpb.WatchResponse) error {
			env.ConnectionRestored()
			select {
			case changed <- struct{}{}:
			default:
			}
			return nil
		}))
	}()
	defer func() { cancel(nil); <-done }()
	for {
		select {
		case <-ctx.Done():
			if err := context.Cause(ctx); !errors.Is(err, context.Canceled) {
				return err
			}
			return nil
		case <-changed:
			if err := refresh(); err != nil {
				return err
			}
		}
		sleep(ctx, time.Second) // limit the refresh rate, to avoid flicker
	}
}

func sleep(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-t.C:
	}
}

// ConnectionLost reports that a watch lost its connection. It only counts further failures, until
// ConnectionRestored is called.
func (env *Env) ConnectionLost(err error) {
	if env.losses++; env.losses == 1 {
		fmt.Fprintf(env.Err, "connection lost, reconnecting: %v\n", err)
	}
}

// ConnectionRestored reports that a watch has resumed, if it failed more than once.
func (env *Env) ConnectionRestored() {
	if env.losses > 1 {
		fmt.Fprintf(env.Err, "reconnected after %d attempts\n", env.losses)
	}
	env.losses = 0
}
