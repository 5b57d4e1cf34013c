package proxy

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/file/durable"
)

func TestReleasedRouterFindsNoAddressForAGRPCRoute(t *testing.T) {
	file := filepath.Join(t.TempDir(), "routes.json")
	r := routeOf(1, time.Second, forestall.Endpoint{Resource: "a", Address: serve(t, "a", nil).address(), Weight: 100})
	r.Listen.Protocol = forestall.ProtocolGRPC
	if err := run(t, Config{File: file}).Apply(t.Context(), r); err != nil {
		t.Fatal(err)
	}
	var released []struct {
		forestall.Route
		Address string `json:"gated_address"`
	}
	data, _ := os.ReadFile(file)
	data, _ = durable.Unseal(data)
	if err := json.Unmarshal(data, &released); err != nil || released[0].Address+released[0].Listen.Address != "" {
		t.Errorf("%v in %s", err, data)
	}
	if got := run(t, Config{File: file}).Routes()[0].Listen; got.Address == "" || got.Protocol != forestall.ProtocolGRPC {
		t.Errorf("this release reads %+v", got)
	}
}
