package policy

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// A bad configuration file cannot be rolled back. After it has broken the standby, a second
// restart must not apply it to the last working instance.
func TestRollingRestartIsRefusedWhileTheStandbyIsDown(t *testing.T) {
	in := fixture.Base()
	in.Asked = &situation.Request{By: "admin", Reason: "test", Kind: forestall.RollingRestart}
	if g := Binding(Decide(in)); g != nil {
		t.Errorf("healthy group: %+v", g)
	}
	in.Members[1].Health = forestall.HealthFailed
	if g := Binding(Decide(in)); g == nil || g.Name != "members" {
		t.Errorf("failed standby: %+v", g)
	}
	in.Asked.Source = "shop-1"
	if g := Binding(Decide(in)); g != nil {
		t.Errorf("named resource: %+v", g)
	}
}
