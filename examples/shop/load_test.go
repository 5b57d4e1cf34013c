package main

import (
	"io"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

type transport func(*http.Request) (*http.Response, error)

func (f transport) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// stallingFile blocks writes during a span, which stalls the control operation.
type stallingFile span

func (f stallingFile) Write(p []byte) (int, error) {
	if !time.Now().Before(f.from) {
		time.Sleep(time.Until(f.to))
	}
	return len(p), nil
}

func TestOnlyTimeoutsDuringStallsAreAttributedToMachine(t *testing.T) {
	const ms = time.Millisecond
	hang := func(r *http.Request) (*http.Response, error) {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	late := func(status int, err error) transport {
		return func(*http.Request) (*http.Response, error) {
			time.Sleep(400 * ms)
			if err != nil {
				return nil, err
			}
			return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(`{"id":"other"}`))}, nil
		}
	}
	for name, c := range map[string]struct {
		target   transport
		from, to time.Duration // the stall, relative to the start of the request
		stalled  int
	}{
		"timeout on a responsive machine": {hang, 0, 0, 0},
		"timeout after a stall":           {hang, -900 * ms, -10 * ms, 0},
		"timeout with a short stall":      {hang, 100 * ms, 200 * ms, 0},
		"timeout with a stall at its end": {hang, 400 * ms, 2000 * ms, 0},
		"timeout with a long stall":       {hang, 100 * ms, 250 * ms, 1},
		"timeout with an ongoing stall":   {hang, 10 * ms, 2000 * ms, 1},
		"refusal during a stall":          {late(0, syscall.ECONNREFUSED), 0, 2000 * ms, 0},
		"reset during a stall":            {late(0, syscall.ECONNRESET), 0, 2000 * ms, 0},
		"error status during a stall":     {late(http.StatusGatewayTimeout, nil), 0, 2000 * ms, 0},
		"wrong response during a stall":   {late(http.StatusOK, nil), 0, 2000 * ms, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now().Add(time.Second)
				g := &generator{
					target: "router", timeout: 500 * ms, client: &http.Client{Timeout: 500 * ms, Transport: c.target},
					stalls: startStallMeter(t.Context(), stallingFile{began.Add(c.from), began.Add(c.to)}),
				}
				t.Cleanup(func() { time.Sleep(time.Minute) }) // the meter exits after its stall
				time.Sleep(time.Until(began))
				g.request(http.MethodGet, "stock-00001", 1)
				if g.t.Failed != 1 || g.t.Stalled != c.stalled || (g.t.Error == "") != (c.stalled == 1) {
					t.Errorf("got %+v, want 1 failed request and %d stalled", g.t, c.stalled)
				}
			})
		})
	}
}

func TestRequestsMissedDuringStallAreSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms = time.Millisecond
		for delay, want := range map[time.Duration]time.Duration{0: 5 * ms, 20 * ms: 5 * ms, time.Second: 1005 * ms} {
			due := time.Now()
			time.Sleep(delay)
			if got := (schedule{rate: 200}).next(due, due).Sub(due); got != want {
				t.Errorf("after a delay of %s the next request is due at %s, want %s", delay, got, want)
			}
		}
	})
}
