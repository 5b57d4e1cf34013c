package lan

import (
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

var noon = time.Date(2026, 12, 18, 12, 0, 0, 0, time.UTC)

func newLane(link Link) *lane { return &lane{link: link, random: rand.New(rand.NewPCG(1, 1))} }

// pass sends n frames of 100 bytes, one each millisecond.
func pass(l *lane, n int) (out []arrival) {
	for i := range n {
		frame := make([]byte, 100)
		frame[header] = byte(i)
		out = append(out, l.pass(noon.Add(time.Duration(i)*time.Millisecond), frame)...)
	}
	return out
}

func TestLinkAppliesConfiguredFaultRates(t *testing.T) {
	damaged := func(all []arrival) (n int) {
		for i, a := range all {
			want := make([]byte, 100)
			want[header] = byte(i)
			if !slices.Equal(a.frame, want) {
				n++
			}
		}
		return n
	}
	const n = 10_000
	for name, c := range map[string]struct {
		link Link
		got  func([]arrival) int
		want float64
	}{
		"nothing":   {Link{}, func(a []arrival) int { return len(a) + damaged(a) }, n},
		"cut":       {Link{Cut: true}, func(a []arrival) int { return len(a) }, 0},
		"loss":      {Link{Loss: 0.3}, func(a []arrival) int { return len(a) }, 0.7 * n},
		"duplicate": {Link{Duplicate: 0.2}, func(a []arrival) int { return len(a) }, 1.2 * n},
		"corrupt":   {Link{Corrupt: 0.1}, damaged, 0.1 * n},
	} {
		if got := float64(c.got(pass(newLane(c.link), n))); math.Abs(got-c.want) > 0.02*n {
			t.Errorf("%s: %v of %d, want about %v", name, got, n, c.want)
		}
	}
}

func TestJitterDelaysAndNeverReorders(t *testing.T) {
	all := pass(newLane(Link{Delay: 40 * time.Millisecond, Jitter: 20 * time.Millisecond}), 1000)
	for i, a := range all {
		sent := noon.Add(time.Duration(i) * time.Millisecond)
		if d := a.at.Sub(sent); d < 40*time.Millisecond || d >= 60*time.Millisecond {
			t.Fatalf("frame %d took %s", i, d)
		}
		if i > 0 && a.at.Before(all[i-1].at) {
			t.Fatalf("frame %d overtook the one before", i)
		}
	}
}

func TestReorderedFramesOvertakeEarlierOnes(t *testing.T) {
	overtook := 0
	all := pass(newLane(Link{Delay: 40 * time.Millisecond, Reorder: 0.1}), 1000)
	for i, a := range all[1:] {
		if a.at.Before(all[i].at) {
			overtook++
		}
	}
	if overtook < 50 || overtook > 150 {
		t.Errorf("%d of 1000 overtook another", overtook)
	}
}

func TestRateLimitedLinkDropsFramesBeyondBacklog(t *testing.T) {
	all := pass(newLane(Link{Rate: 10_000}), 2000) // ten times the link's rate
	if n := len(all); n < 200 || n > 270 {
		t.Errorf("%d frames of 100 bytes arrived in 2 s and what follows, at 10 kB/s", n)
	}
	if last := all[len(all)-1].at.Sub(noon); last > 2*time.Second+backlog+20*time.Millisecond {
		t.Errorf("the last arrived after %s", last)
	}
}

func TestSameSeedGivesSameFaults(t *testing.T) {
	link := Link{Delay: time.Millisecond, Jitter: time.Second, Loss: 0.5, Duplicate: 0.5, Reorder: 0.5, Corrupt: 0.5}
	if !cmp.Equal(pass(newLane(link), 100), pass(newLane(link), 100), cmp.AllowUnexported(arrival{})) {
		t.Error("two lanes of one seed differ")
	}
}

// wire is a fake device that the test reads and writes.
type wire struct {
	in, out chan []byte
}

func newWire() wire { return wire{make(chan []byte, 9), make(chan []byte, 9)} }

func (w wire) Read(b []byte) (int, error) {
	frame, open := <-w.in
	if !open {
		return 0, io.EOF
	}
	return copy(b, frame), nil
}
func (w wire) Write(b []byte) (int, error) { w.out <- slices.Clone(b); return len(b), nil }
func (w wire) Close() error                { close(w.in); return nil }

func TestSwitchForwardsFramesWithPerDirectionFaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(1)
		defer s.Close()
		var wires []wire
		for port := range 3 {
			wires = append(wires, newWire())
			s.Plug(port, wires[port])
		}
		s.Set(0, 1, Link{Delay: time.Second})
		s.Set(1, 0, Link{Cut: true})
		frame := func(to byte, text string) []byte {
			f := make([]byte, header, 64)
			f[0], f[5] = 2, to
			return append(f, text...)
		}
		all := frame(0, "to all")
		all[0] = 0xff
		wires[0].in <- frame(1, "late")
		wires[0].in <- frame(2, "at once")
		wires[1].in <- frame(0, "never")
		wires[2].in <- all
		synctest.Wait()
		arrived := func() (out []string) {
			for port, w := range wires {
				for len(w.out) > 0 {
					out = append(out, fmt.Sprintf("%d: %s", port, (<-w.out)[header:]))
				}
			}
			return out
		}
		if d := cmp.Diff([]string{"0: to all", "1: to all", "2: at once"}, arrived()); d != "" {
			t.Error(d)
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if d := cmp.Diff([]string{"1: late"}, arrived()); d != "" {
			t.Error(d)
		}
	})
}
