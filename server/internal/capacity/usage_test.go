package capacity

import (
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/traffic"
	"github.com/forestall/forestall/server/fsm"
)

func TestRequestRateIsMeasuredOnlyWhileARouterIsConnected(t *testing.T) {
	var m meter
	for i, asked := range []uint64{9000, 9100, 9400, 9400, 20_000} {
		routers := map[forestall.NodeID]forestall.RouterStatus{"a": {}}
		if i == 3 {
			routers = nil
		}
		m.read(fsm.New(), traffic.Group{Asked: asked}, routers, time.Unix(int64(3600+10*i), 0))
	}
	if want := []int{30}; !slices.Equal(m.load.Peaks, want) {
		t.Errorf("peaks %v, want %v", m.load.Peaks, want)
	}
}
