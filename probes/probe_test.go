package probes

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestRunMapsProbeResultToVerdict(t *testing.T) {
	values := Values(map[string]string{"value": "7"})
	for name, c := range map[string]struct {
		work    Work
		expect  []string
		verdict Verdict
		reason  string
		limits  int
	}{
		"done":                      {func(context.Context, Target) (Answer, error) { return Answer{Reason: "ok"}, nil }, nil, Pass, "ok", 0},
		"as expected":               {func(context.Context, Target) (Answer, error) { return Answer{Reason: "ok", Value: values}, nil }, []string{"value < 8", "value > 6", "took < 1h"}, Pass, "ok", 1},
		"not as expected":           {func(context.Context, Target) (Answer, error) { return Answer{Value: values}, nil }, []string{"value < 8", "value < 7"}, Fail, `value is ⟦7⟧, expected < 7`, 0},
		"missing value":             {func(context.Context, Target) (Answer, error) { return Answer{Value: values}, nil }, []string{"other < 8"}, Fail, "no such value", 0},
		"probe type without values": {func(context.Context, Target) (Answer, error) { return Answer{}, nil }, []string{"value < 8"}, Inconclusive, "has no value", 0},
		"malformed expectation":     {func(context.Context, Target) (Answer, error) { return Answer{}, nil }, []string{"value"}, Inconclusive, "expect[0]", 0},
		"failed":                    {func(context.Context, Target) (Answer, error) { return Answer{}, errors.New("refused") }, nil, Fail, "refused", 0},
		"login rejected":            {func(context.Context, Target) (Answer, error) { return Answer{}, Unclear(errors.New("no password")) }, nil, Inconclusive, "no password", 0},
		"panic in a decoder":        {func(context.Context, Target) (Answer, error) { panic("index out of range") }, nil, Fail, "could not be read: index out of range", 0},
		"timeout":                   {func(ctx context.Context, _ Target) (Answer, error) { <-ctx.Done(); return Answer{}, ctx.Err() }, nil, Fail, "no result within 3s", 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := Run(t.Context(), Target{Spec: forestall.ProbeSpec{Expect: c.expect, Timeout: forestall.Duration(3 * time.Second)}}, c.work)
				if r.Verdict != c.verdict || !strings.Contains(r.Reason, c.reason) || len(r.Limits) != c.limits {
					t.Errorf("%+v, want %s because %s", r, c.verdict, c.reason)
				}
			})
		})
	}
}

func TestDialLimitsResponseSize(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		c, err := l.Accept()
		if err == nil {
			io.Copy(c, zeros{})
			c.Close()
		}
	}()
	c, err := Dial(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if n, err := io.Copy(io.Discard, c); n != MaxAnswer || !errors.Is(err, ErrTooMuch) {
		t.Errorf("%d bytes, %v", n, err)
	}
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { return len(p), nil }

func TestReadFailsAfterContextEnds(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	ctx, cancel := context.WithCancel(t.Context())
	c, err := Dial(ctx, "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	cancel()
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("%v", err)
	}
}

func TestUnreadableSecretIsInconclusive(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"empty": "\n", "word": "s3cret\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for file, want := range map[string]string{"word": "s3cret", "empty": "", "none": ""} {
		word, err := Secret(Target{Spec: forestall.ProbeSpec{Options: map[string]string{"password_file": filepath.Join(dir, file)}}}, "password_file")
		if word != want || (err == nil) != (want != "") || err != nil && declaredKind(err) != forestall.ProbeInconclusive {
			t.Errorf("%s: %q %v", file, word, err)
		}
	}
	if word, err := Secret(Target{}, "password_file"); word != "" || err != nil {
		t.Errorf("without the option: %q %v", word, err)
	}
}

func TestResponseTextIsEscapedAndTruncated(t *testing.T) {
	for text, want := range map[string]string{"  a \"b\" é\nmore": `a "b" é`, "\x1b[2Jgone": `\x1b[2Jgone`, strings.Repeat("x", 500): strings.Repeat("x", 120)} {
		if got := Quote(text); got != "⟦"+want+"⟧" {
			t.Errorf("%q: %q", text, got)
		}
	}
}

func TestPortOptionOverridesResourcePort(t *testing.T) {
	for address, want := range map[string]string{"10.0.0.1:80": "10.0.0.1:8080", "[::1]:80": "[::1]:8080"} {
		target := Target{Address: address}
		if got := target.Endpoint(); got != address {
			t.Errorf("%s: %s", address, got)
		}
		target.Spec.Options = map[string]string{"port": "8080"}
		if got := target.Endpoint(); got != want {
			t.Errorf("%s: %s", address, got)
		}
	}
}
