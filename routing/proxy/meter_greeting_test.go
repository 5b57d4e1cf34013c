package proxy

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestFirstRequestAfterServerGreetingIsTimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newRelayMeter(new(route).newMeter(&link{e: newEndpoint("a")}), false)
		m.onResponse([]byte("greeting"))
		for _, took := range []time.Duration{5 * time.Millisecond, time.Second} {
			m.onRequest([]byte("request"))
			time.Sleep(took)
			m.onResponse([]byte("response"))
		}
		var want forestall.LatencyCounts
		want.Add(5 * time.Millisecond)
		if got, _ := m.counters(); got.Latency != want {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}
