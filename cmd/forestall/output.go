package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/goccy/go-yaml"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// Show writes m as asked: JSON and YAML as the API has it, or draw's table. A
// watch that is no screen gets a line for each object, or for each line of the
// table that is not as it was.
func (env *app) Show(m proto.Message, draw func(io.Writer)) error {
	if env.Output == "table" {
		var b bytes.Buffer
		draw(&b)
		if env.watching && !env.OutIsTerminal {
			return env.writeChangedLines(format.EscapeControls(b.String(), "\n\t"))
		}
		_, err := io.WriteString(env.Out, format.EscapeControls(b.String(), "\n\t"))
		return err
	}
	if env.watching {
		return env.ShowStreamItem(m)
	}
	data, err := object(m)
	if err != nil {
		return err
	}
	if env.Output == "yaml" {
		return env.WriteYAML(data)
	}
	var b bytes.Buffer // protojson varies its spaces on purpose
	if err := json.Indent(&b, data, "", "  "); err != nil {
		return fmt.Errorf("format the response: %w", err)
	}
	_, err = fmt.Fprintln(env.Out, b.String())
	return err
}

// ShowMerged is like show for several messages, whose fields it prints as one object. No two of
// them may set a field of the same name.
func (env *app) ShowMerged(draw func(io.Writer), messages ...proto.Message) error {
	fields := map[string]json.RawMessage{}
	for _, m := range messages {
		data, err := object(m)
		if err != nil {
			return err
		}
		if err := json.Unmarshal(data, &fields); err != nil {
			return fmt.Errorf("format the response: %w", err)
		}
	}
	return env.ShowValue(fields, draw)
}

// object is m in JSON, as the API has it, but that the lists of an answer are
// there when they are empty: who reads them must not have to ask first.
func object(m proto.Message) ([]byte, error) {
	data, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("format the response: %w", err)
	}
	var empty []string
	r := m.ProtoReflect()
	for i := range r.Descriptor().Fields().Len() {
		if f := r.Descriptor().Fields().Get(i); f.IsList() && !r.Has(f) {
			empty = append(empty, fmt.Sprintf("%q:[]", f.TextName()))
		}
	}
	if len(empty) == 0 {
		return data, nil
	}
	rest := bytes.TrimPrefix(data, []byte("{"))
	if !bytes.Equal(rest, []byte("}")) {
		empty = append(empty, "")
	}
	return append([]byte("{"+strings.Join(empty, ",")), rest...), nil
}

// writeChangedLines writes those lines of text that the last text did not have.
func (env *app) writeChangedLines(text string) error {
	lines := slices.Collect(strings.Lines(text))
	now := time.Now().UTC().Format(time.TimeOnly)
	var b strings.Builder
	for _, l := range lines {
		if !slices.Contains(env.lastLines, l) && strings.TrimSpace(l) != "" {
			b.WriteString(now + " " + l)
		}
	}
	env.lastLines = lines
	_, err := io.WriteString(env.Out, b.String())
	return err
}

// WriteYAML writes JSON as one YAML document.
func (env *app) WriteYAML(data []byte) error {
	text, err := yaml.JSONToYAML(data)
	if err != nil {
		return fmt.Errorf("format the response: %w", err)
	}
	_, err = fmt.Fprintf(env.Out, "---\n%s", text)
	return err
}

// ShowStreamItem writes m as one line of JSON, for streams.
func (env *app) ShowStreamItem(m proto.Message) error {
	data, err := object(m)
	if err != nil {
		return err
	}
	if env.Output == "yaml" {
		return env.WriteYAML(data)
	}
	var b bytes.Buffer
	if err := json.Compact(&b, data); err != nil {
		return fmt.Errorf("format the response: %w", err)
	}
	_, err = fmt.Fprintln(env.Out, b.String())
	return err
}

// Watch runs fn, and with watch again after each change in the cluster.
func (env *app) Watch(ctx context.Context, watch bool, group string, fn func(context.Context, *client.Client) error) error {
	if !watch {
		return env.Call(ctx, fn)
	}
	env.watching = true
	c, err := env.Connect()
	if err != nil {
		return err
	}
	defer c.Close()
	again := func() error {
		ctx, cancel := context.WithTimeout(ctx, env.Timeout)
		defer cancel()
		if env.OutIsTerminal && env.Output == "table" {
			fmt.Fprint(env.Out, "\x1b[H\x1b[2J")
		}
		return fn(ctx, c)
	}
	if err := again(); err != nil {
		return err
	}
	changed := make(chan struct{}, 1) // one is enough: what is shown is read anew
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
			if err := again(); err != nil {
				return err
			}
		}
		pause(ctx, time.Second) // a busy cluster must not make the screen flicker
	}
}

func pause(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-t.C:
	}
}

// ConnectionLost tells once that a watch hears nothing; found counts.
func (env *app) ConnectionLost(err error) {
	if env.losses++; env.losses == 1 {
		fmt.Fprintf(env.Err, "connection lost, reconnecting: %v\n", err)
	}
}

// ConnectionRestored tells that a watch goes on.
func (env *app) ConnectionRestored() {
	if env.losses > 1 {
		fmt.Fprintf(env.Err, "reconnected after %d attempts\n", env.losses)
	}
	env.losses = 0
}

// Style returns the text style of standard output.
func (env *app) Style() format.Style {
	return format.Style{Color: env.OutIsTerminal && env.Getenv("NO_COLOR") == ""}
}
