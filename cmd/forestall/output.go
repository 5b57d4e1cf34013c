package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/goccy/go-yaml"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
)

// Show writes m as asked: JSON and YAML as the API has it, or draw's table. A
// watch that is no screen gets a line for each object, or for each line of the
// table that is not as it was.
func (env *app) Show(m proto.Message, draw func(io.Writer)) error {
	if env.Output == "table" {
		var b bytes.Buffer
		draw(&b)
		if env.watching && !env.OutIsTerminal {
			return env.writeChangedLines(escapeControls(b.String(), "\n\t"))
		}
		_, err := io.WriteString(env.Out, escapeControls(b.String(), "\n\t"))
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

// table writes rows under a header, aligned; an empty cell is a dash, one of a
// space stays empty.
func table(w io.Writer, header string, rows [][]string) {
	var b bytes.Buffer
	t := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	if header != "" {
		fmt.Fprintln(t, strings.ReplaceAll(header, " ", "\t"))
	}
	for _, r := range rows {
		for i := range r {
			r[i] = escapeControls(r[i], "")
			if r[i] == "" {
				r[i] = "-"
			}
		}
		fmt.Fprintln(t, strings.Join(r, "\t"))
	}
	t.Flush()
	for line := range strings.Lines(b.String()) {
		fmt.Fprintln(w, strings.TrimRight(line, " \n"))
	}
}

// facts writes names and values, one a line; empty values are left out.
func facts(w io.Writer, pairs ...string) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			fmt.Fprintf(t, "%s\t%s\n", pairs[i], escapeControls(pairs[i+1], ""))
		}
	}
	t.Flush()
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
func (env *app) Style() textStyle {
	return textStyle{Color: env.OutIsTerminal && env.Getenv("NO_COLOR") == ""}
}

// textStyle holds the terminal features that output may use.
type textStyle struct{ Color bool }

// Mark returns a check mark or a cross.
func (s textStyle) Mark(ok bool) string {
	sign, color := "✗", "31"
	if ok {
		sign, color = "✓", "32"
	}
	if !s.Color {
		return sign
	}
	return "\x1b[" + color + "m" + sign + "\x1b[0m"
}

// bar draws percent of 100 in 20 cells.
func bar(percent float64) string {
	n := min(max(int(percent/5+0.5), 0), 20)
	if n == 0 && percent > 0 {
		n = 1
	}
	return strings.Repeat("█", n) + strings.Repeat("░", 20-n)
}

func age(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	d := time.Since(t.AsTime())
	switch {
	case d < 0:
		return "now"
	case d < time.Minute:
		return d.Truncate(time.Second).String()
	case d < time.Hour:
		return fmt.Sprintf("%dm%ds", int(d.Minutes()), int(d.Seconds())%60)
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh%dm", int(d.Hours()), int(d.Minutes())%60)
	default:
		return fmt.Sprintf("%dd", int(d.Hours())/24)
	}
}

func ago(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return age(t) + " ago"
}

func stamp(t *timestamppb.Timestamp) string {
	if t == nil || t.AsTime().IsZero() {
		return ""
	}
	return t.AsTime().Format(time.RFC3339)
}

func span(d *durationpb.Duration) string {
	if d == nil {
		return ""
	}
	return short(d.AsDuration().Round(time.Millisecond))
}

// short is d as people write it: 30d, 1h, 90s is 1m30s.
func short(d time.Duration) string { return forestall.Duration(d).Short() }

// counted is n and what it counts, such as 1 process or 2 processes.
func counted[T int | int32 | int64 | uint64](n T, one string) string {
	switch {
	case n == 1:
		return "1 " + one
	case strings.HasSuffix(one, "s"):
		one += "e"
	}
	return fmt.Sprintf("%d %ss", n, one)
}

func number[T int | int32 | int64 | uint64](n T) string { return fmt.Sprint(n) }

func decimal(f float64) string { return strconv.FormatFloat(f, 'f', -1, 64) }

func percent(p float64) string { return strconv.FormatFloat(p, 'f', 1, 64) }

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// measured shows what was measured, and says so when nobody did.
func measured[T any](v *T, show func(T) string) string {
	if v == nil {
		return "unknown"
	}
	return show(*v)
}

// when gives text if ok, else nothing.
func when(ok bool, text string) string {
	if ok {
		return text
	}
	return ""
}
