package portlock

import (
	"context"
	"net"
	"os/exec"
	"sync"
	"testing"
)

func TestProbedAddressIsFreeWhileProcessesStart(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.77:0")
	if err != nil {
		t.Fatal(err)
	}
	address := l.Addr().String()
	if Probe("tcp", address) == nil {
		t.Error("an address in use was reported as free")
	}
	l.Close()
	ctx, stop := context.WithCancel(t.Context())
	var forks sync.WaitGroup
	defer forks.Wait()
	forks.Go(func() {
		defer stop()
		for range 200 {
			_ = exec.Command("true").Run()
		}
	})
	for ctx.Err() == nil {
		for _, network := range []string{"tcp", "udp"} {
			if err := Probe(network, address); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestClosedListenerFreesItsPortWhileAChildHoldsIt(t *testing.T) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 78)})
	if err != nil {
		t.Fatal(err)
	}
	inherited, err := l.File()
	if err != nil {
		t.Fatal(err)
	}
	defer inherited.Close()
	if err := Close(l); err != nil {
		t.Fatal(err)
	}
	if err := Probe("tcp", l.Addr().String()); err != nil {
		t.Error(err)
	}
}
