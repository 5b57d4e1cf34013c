package tcp

import (
	"net"
	"testing"

	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/probes"
)

func TestProbePassesOnlyIfPortAccepts(t *testing.T) {
	addresses, err := local.Ports(1)
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", addresses[0])
	if err != nil {
		t.Fatal(err)
	}
	target := probes.Target{Address: l.Addr().String()}
	if r := Probe(t.Context(), target); r.Verdict != probes.Pass || r.Took <= 0 {
		t.Errorf("%+v", r)
	}
	l.Close()
	if r := Probe(t.Context(), target); r.Verdict != probes.Fail || r.Reason == "" {
		t.Errorf("%+v", r)
	}
}
