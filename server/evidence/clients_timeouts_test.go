package evidence

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

func TestTimeoutsDoNotHideServedClients(t *testing.T) {
	s := newStore(t)
	s.Tick(shop, noon)
	for i := range uint64(10) {
		polls := forestall.EndpointStatus{Resource: "shop-1", Total: 20 * i, Served: 10 * i, Failed: 10 * i}
		s.Report("east-1", at(int(i)), nil, nil, []forestall.RouterStatus{{Group: "shop", Endpoints: []forestall.EndpointStatus{polls}}})
	}
	if c := s.resources["shop-1"].clients; !c.activeAt.Equal(at(9)) || !c.failedAt.IsZero() {
		t.Errorf("clients were active at %v, and could not reach it at %v", c.activeAt, c.failedAt)
	}
}
