package lan

import (
	"container/heap"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// header is the size of an Ethernet header: two addresses and a type.
const header = 14

// Ports is the number of ports on a switch.
const Ports = 32

// HardwareAddress returns the MAC address that the device on a port must use.
func HardwareAddress(port int) string { return fmt.Sprintf("02:00:00:00:00:%02x", port) }

// Device creates a TAP device in the calling thread's network namespace. The file
// reads and writes raw frames. Closing it removes the device.
func Device(name string) (*os.File, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/net/tun: %w", err)
	}
	req, err := unix.NewIfreq(name)
	if err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	req.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, req); err != nil {
		return nil, errors.Join(fmt.Errorf("make the device %s: %w", name, err), unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), name), nil
}

// Switch passes frames between its ports. Its methods may be called concurrently.
type Switch struct {
	lanes [Ports][Ports]lane // from, to
	late  chan late
	done  chan struct{}
	ends  sync.WaitGroup

	filter atomic.Pointer[func(Segment) bool]

	mu    sync.RWMutex // guards ports
	ports [Ports]io.ReadWriteCloser
}

// New returns a switch whose random faults are determined by seed. The caller must
// close it.
func New(seed uint64) *Switch {
	s := &Switch{late: make(chan late, 1024), done: make(chan struct{})}
	for from := range s.lanes {
		for to := range s.lanes[from] {
			s.lanes[from][to].random = rand.New(rand.NewPCG(seed, uint64(from*Ports+to)))
		}
	}
	s.ends.Go(s.deliver)
	return s
}

// Plug connects a device to a port, replacing any previous one.
func (s *Switch) Plug(port int, device io.ReadWriteCloser) {
	s.Unplug(port)
	s.mu.Lock()
	s.ports[port] = device
	s.mu.Unlock()
	s.ends.Go(func() { s.read(port, device) })
}

// Unplug closes the device at a port, if there is one.
func (s *Switch) Unplug(port int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ports[port] != nil {
		s.ports[port].Close()
		s.ports[port] = nil
	}
}

// Set sets the faults for frames from one port to another.
func (s *Switch) Set(from, to int, link Link) { s.lanes[from][to].set(link) }

// Close unplugs every device and stops the switch.
func (s *Switch) Close() {
	for port := range s.ports {
		s.Unplug(port)
	}
	close(s.done)
	s.ends.Wait()
}

func (s *Switch) read(from int, device io.Reader) {
	buffer := make([]byte, 1<<16)
	for {
		n, err := device.Read(buffer)
		if err != nil {
			return // the device was unplugged or its host has stopped
		}
		if n <= header || !s.passes(buffer[:n]) {
			continue
		}
		frame := append([]byte(nil), buffer[:n]...)
		for to := range s.ports {
			// The last byte of the destination address is the port. Multicast frames go to all
			// ports.
			if to != from && (frame[0]&1 == 1 || int(frame[5]) == to) {
				s.send(from, to, frame)
			}
		}
	}
}

func (s *Switch) send(from, to int, frame []byte) {
	now := time.Now()
	for _, a := range s.lanes[from][to].pass(now, frame) {
		if !a.at.After(now) {
			s.write(to, a.frame)
			continue
		}
		select {
		case s.late <- late{a, to}:
		case <-s.done:
		}
	}
}

func (s *Switch) write(to int, frame []byte) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.ports[to] != nil {
		_, _ = s.ports[to].Write(frame) // a device that is down drops the frame, as hardware does
	}
}

// late is a delayed frame with its destination port.
type late struct {
	arrival
	to int
}

// deliver writes delayed frames in order as they become due.
func (s *Switch) deliver() {
	var waiting queue
	timer := time.NewTimer(time.Hour)
	for n := 0; ; {
		if len(waiting) > 0 {
			timer.Reset(time.Until(waiting[0].at))
		}
		select {
		case <-s.done:
			return
		case l := <-s.late:
			n++
			heap.Push(&waiting, queued{l, n})
		case <-timer.C:
			for len(waiting) > 0 && !waiting[0].at.After(time.Now()) {
				l := heap.Pop(&waiting).(queued)
				s.write(l.to, l.frame)
			}
		}
	}
}

type queued struct {
	late
	n int // sequence number, which orders frames that are due at the same time
}

type queue []queued

func (q queue) Len() int { return len(q) }
func (q queue) Less(i, j int) bool {
	return q[i].at.Before(q[j].at) || q[i].at.Equal(q[j].at) && q[i].n < q[j].n
}
func (q queue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *queue) Push(x any)   { *q = append(*q, x.(queued)) }
func (q *queue) Pop() any {
	last := (*q)[len(*q)-1]
	*q = (*q)[:len(*q)-1]
	return last
}
