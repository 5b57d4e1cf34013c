package proxy

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestOneFailingURLAmongServedOnesIsUnfamiliar(t *testing.T) {
	for failing, want := range map[string]int64{"/item?n=0": 4, "/item?n=1": 0} {
		synctest.Test(t, func(t *testing.T) {
			p, client := routeInMemory(t, Config{}, forestall.ProtocolHTTP, scripted)
			for range 5 {
				play(client, "/item?n=1", "200", time.Second)
				play(client, failing, "500", time.Second)
			}
			synctest.Wait()
			if e := counts(t, p, "a"); e.Errors != 5 || int64(e.Unfamiliar) != want {
				t.Errorf("%s: %+v", failing, e)
			}
		})
	}
}
