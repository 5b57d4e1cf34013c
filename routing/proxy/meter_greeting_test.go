package proxy

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestFirstRequestAfterServerGreetingIsTimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := new(tally).meter(false, 0, time.Now())
		m.onResponse([]byte("greeting"))
		for _, took := range []time.Duration{5 * time.Millisecond, time.Second} {
			m.onRequest([]byte("request"))
			time.Sleep(took)
			m.onResponse([]byte("response"))
		}
		var want forestall.LatencyCounts
		want.Add(5 * time.Millisecond)
		if _, _, got := m.responses(); got != want {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}
