package memnet

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// connect returns both ends of a stream from a to b.
func connect(t *testing.T, n *Network) (net.Conn, net.Conn) {
	t.Helper()
	l, err := n.Host("b").Listen(80)
	if err != nil {
		t.Fatal(err)
	}
	c, err := n.Host("a").Dial("b:80", time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	s, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close(); _ = s.Close(); _ = l.Close() })
	return c, s
}

func TestStreamDeliversInOrderDespiteLossAndJitter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New(1)
		n.SetAll(Link{Delay: 10 * time.Millisecond, Jitter: 50 * time.Millisecond, Loss: 0.3})
		c, s := connect(t, n)
		want := make([]byte, 3*window) // more than may be in flight, so writes block
		for i := range want {
			want[i] = byte(i * 7)
		}
		go func() {
			for i := 0; i < len(want); i += 1000 {
				if _, err := c.Write(want[i:min(i+1000, len(want))]); err != nil {
					t.Errorf("write: %v", err)
				}
			}
			_ = c.Close()
		}()
		got, err := io.ReadAll(s)
		if err != nil || !bytes.Equal(got, want) {
			t.Fatalf("read %d of %d bytes, %v", len(got), len(want), err)
		}
	})
}

func TestLinkDelayAppliesToOneDirection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New(1)
		c, s := connect(t, n)
		n.Set("a", "b", Link{Delay: 40 * time.Millisecond})
		for _, leg := range []struct {
			from, to net.Conn
			want     time.Duration
		}{{c, s, 40 * time.Millisecond}, {s, c, 0}} {
			start := time.Now()
			if _, err := leg.from.Write([]byte("x")); err != nil {
				t.Fatal(err)
			}
			if _, err := io.ReadFull(leg.to, make([]byte, 1)); err != nil {
				t.Fatal(err)
			}
			if took := time.Since(start); took != leg.want {
				t.Errorf("took %v, want %v", took, leg.want)
			}
		}
	})
}

func TestPartitionDelaysStreamDataUntilHealed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New(1)
		c, s := connect(t, n)
		n.Cut("a", "b")
		if _, err := c.Write([]byte("held")); err != nil {
			t.Fatal(err)
		}
		_ = s.SetReadDeadline(time.Now().Add(time.Second))
		if _, err := s.Read(make([]byte, 4)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("read over a cut link: %v", err)
		}
		if _, err := s.Write([]byte("back")); err != nil { // the other direction still works
			t.Fatal(err)
		}
		if _, err := io.ReadFull(c, make([]byte, 4)); err != nil {
			t.Fatal(err)
		}
		_ = s.SetReadDeadline(time.Time{})
		n.Heal("a", "b")
		got := make([]byte, 4)
		if _, err := io.ReadFull(s, got); err != nil || string(got) != "held" {
			t.Fatalf("after healing: %q, %v", got, err)
		}
	})
}

func TestDialFailsAsTCPDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New(1)
		n.Host("b")
		if _, err := n.Host("a").Dial("b:80", time.Second); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("without a listener: %v", err)
		}
		l, err := n.Host("b").Listen(80)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		n.Cut("b", "a") // the answer is lost
		start := time.Now()
		if _, err := n.Host("a").Dial("b:80", 3*time.Second); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("cut off: %v", err)
		}
		if took := time.Since(start); took != 3*time.Second {
			t.Errorf("gave up after %v", took)
		}
	})
}

func TestWriteToFullStreamBlocksUntilDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := connect(t, New(1))
		_ = c.SetWriteDeadline(time.Now().Add(time.Second))
		n, err := c.Write(make([]byte, 2*window))
		if n != window || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("wrote %d, %v", n, err)
		}
	})
}

func TestCrashResetsPeersAndFreesPort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New(1)
		c, _ := connect(t, n)
		n.Host("b").Crash()
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("read: %v", err)
		}
		if _, err := c.Write([]byte("x")); err == nil {
			t.Error("write to a crashed host succeeded")
		}
		l, err := n.Host("b").Listen(80)
		if err != nil {
			t.Fatal(err)
		}
		_ = l.Close()
	})
}

func TestCrashDuringPartitionIsSeenOnlyAfterHealing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New(1)
		c, _ := connect(t, n)
		n.SetAll(Link{Delay: 40 * time.Millisecond})
		n.Isolate("b")
		n.Host("b").Crash()
		time.Sleep(time.Minute)
		if _, err := c.Write([]byte("x")); err != nil {
			t.Errorf("a write failed while the partition hid the crash: %v", err)
		}
		n.Rejoin("b")
		if _, err := c.Write([]byte("x")); err != nil {
			t.Errorf("a write failed before the reset arrived: %v", err)
		}
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("read: %v", err)
		}
		if _, err := c.Write([]byte("x")); !errors.Is(err, syscall.EPIPE) {
			t.Errorf("write after the reset: %v", err)
		}
	})
}

func TestPacketLossMatchesLinkProbability(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New(7)
		n.SetAll(Link{Loss: 0.3})
		from, err := n.Host("a").ListenPacket(1)
		if err != nil {
			t.Fatal(err)
		}
		to, err := n.Host("b").ListenPacket(1)
		if err != nil {
			t.Fatal(err)
		}
		defer from.Close()
		defer to.Close()
		got := 0
		for range 1000 {
			if _, err := from.WriteTo([]byte("x"), to.LocalAddr()); err != nil {
				t.Fatal(err)
			}
			_ = to.SetReadDeadline(time.Now().Add(time.Millisecond))
			if _, _, err := to.ReadFrom(make([]byte, 10)); err == nil {
				got++
			}
		}
		if got < 640 || got > 760 {
			t.Errorf("%d of 1000 arrived over a link that loses 30 %%", got)
		}
	})
}

func TestFullPacketQueueDropsAndCounts(t *testing.T) {
	n := New(1)
	from, _ := n.Host("a").ListenPacket(1)
	to, _ := n.Host("b").ListenPacket(1)
	defer from.Close()
	defer to.Close()
	for range inbox + 5 {
		_, _ = from.WriteTo([]byte("x"), to.LocalAddr())
	}
	if to.Dropped() != 5 {
		t.Errorf("dropped %d, want 5", to.Dropped())
	}
}

func TestReplacedHostIsDisconnected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New(1)
		c, s := connect(t, n)
		old := n.Host("b")
		next := old.Reborn()
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("its peer reads %v", err)
		}
		if _, err := s.Write([]byte("x")); err == nil {
			t.Error("the replaced host can still write")
		}
		if _, err := old.Listen(80); err != nil { // succeeds, but the listener is unreachable
			t.Fatal(err)
		}
		if _, err := n.Host("a").Dial("b:80", time.Second); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("dialing the replaced host's listener: %v", err)
		}
		if _, err := next.Listen(80); err != nil {
			t.Fatal(err)
		}
		if _, err := old.Dial("a:80", time.Second); !errors.Is(err, syscall.ENETDOWN) {
			t.Errorf("dialing from the replaced host: %v", err)
		}
		in, err := n.Host("a").Dial("b:80", time.Second)
		if err != nil {
			t.Fatalf("the restarted host is unreachable: %v", err)
		}
		_ = in.Close()
		next.Crash()
	})
}

func TestLinkDuplicatesPackets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New(1)
		n.Host("a")
		n.Host("b")
		n.Shape(func(string, string) Link { return Link{Delay: time.Millisecond, Twice: 1} })
		from, err := n.Host("a").ListenPacket(1)
		if err != nil {
			t.Fatal(err)
		}
		to, err := n.Host("b").ListenPacket(1)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := from.WriteTo([]byte("x"), to.LocalAddr()); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if got, _, err := to.ReadFrom(make([]byte, 4)); got != 1 || err != nil {
				t.Fatalf("%d bytes, %v", got, err)
			}
		}
		_ = to.SetReadDeadline(time.Now().Add(time.Second))
		if _, _, err := to.ReadFrom(make([]byte, 4)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("and a third time: %v", err)
		}
	})
}
