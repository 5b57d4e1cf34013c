package gossip

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/forestall/forestall/internal/net/netlimit"
)

// An encrypted message starts with the encryption version, and contains a nonce and a tag.
// Members of this protocol version send only version 1.
const (
	encryption = 1
	overhead   = 1 + 12 + 16
)

// screened drops input that makes memberlist v0.7.0 panic (docs/adr/0002): a packet in the old
// encryption format whose padding exceeds its length, or an empty stream. Sending them
// requires the gossip key, which every agent has.
type screened struct {
	memberlist.NodeAwareTransport
	log     *slog.Logger
	packets chan *memberlist.Packet
	streams chan net.Conn
	done    chan struct{}
	once    sync.Once
	wg      sync.WaitGroup
}

func screen(t memberlist.NodeAwareTransport, log *slog.Logger) *screened {
	s := &screened{NodeAwareTransport: t, log: log, packets: make(chan *memberlist.Packet), streams: make(chan net.Conn), done: make(chan struct{})}
	s.wg.Go(s.run)
	return s
}

func (s *screened) run() {
	connections := netlimit.NewRate(netlimit.PerSecond)
	for {
		select {
		case <-s.done:
			return
		case p := <-s.NodeAwareTransport.PacketCh():
			if b, _, err := memberlist.RemoveLabelHeaderFromPacket(p.Buf); err != nil || len(b) <= overhead || b[0] != encryption {
				s.log.Debug("gossip packet refused", "peer", p.From.String())
				continue
			}
			select {
			case s.packets <- p:
			case <-s.done:
				return
			}
		case c := <-s.NodeAwareTransport.StreamCh():
			if !connections.Allow(c.RemoteAddr().String()) {
				_ = c.Close()
				continue
			}
			select {
			case s.streams <- &stream{Conn: c}:
			case <-s.done:
				_ = c.Close()
				return
			}
		}
	}
}

func (s *screened) PacketCh() <-chan *memberlist.Packet { return s.packets }
func (s *screened) StreamCh() <-chan net.Conn           { return s.streams }

// DialAddressTimeout opens an outgoing connection whose responses are validated like
// incoming data.
func (s *screened) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	c, err := s.NodeAwareTransport.DialAddressTimeout(a, timeout)
	if err != nil {
		return nil, err
	}
	return &stream{Conn: c}, nil
}

// Shutdown discards incoming traffic until the inner transport has stopped. That
// transport waits for its listeners, which block until their last message is consumed.
func (s *screened) Shutdown() error {
	s.once.Do(func() { close(s.done) })
	s.wg.Wait()
	stopped := make(chan error, 1)
	go func() { stopped <- s.NodeAwareTransport.Shutdown() }()
	for {
		select {
		case <-s.NodeAwareTransport.PacketCh():
		case c := <-s.NodeAwareTransport.StreamCh():
			_ = c.Close()
		case err := <-stopped:
			return err
		}
	}
}

// stream is a connection whose incoming data must start with an encrypted message.
type stream struct {
	net.Conn
	from io.Reader // nil until the header has been read
}

func (s *stream) Read(b []byte) (int, error) {
	if s.from == nil {
		head, err := readStreamHeader(s.Conn)
		if err != nil {
			return 0, err
		}
		s.from = io.MultiReader(bytes.NewReader(head), s.Conn)
	}
	return s.from.Read(b)
}

// readStreamHeader reads the optional label and the header of an encrypted message: its type,
// length and encryption version.
func readStreamHeader(r io.Reader) ([]byte, error) {
	const labelled, encrypted = 244, 10
	head := make([]byte, 6, 6+2+memberlist.LabelMaxSize)
	if _, err := io.ReadFull(r, head); err != nil {
		return nil, err
	}
	message := head
	if head[0] == labelled {
		label := 2 + int(head[1])
		head = head[:label+6]
		if _, err := io.ReadFull(r, head[6:]); err != nil {
			return nil, err
		}
		message = head[label:]
	}
	size := uint32(message[1])<<24 | uint32(message[2])<<16 | uint32(message[3])<<8 | uint32(message[4])
	if message[0] != encrypted || message[5] != encryption || size <= overhead {
		return nil, errors.New("the stream does not start with an encrypted message")
	}
	return head, nil
}

// listen opens the gossip port, UDP and TCP.
func listen(m *memberlist.Config) (memberlist.NodeAwareTransport, error) {
	t, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{m.BindAddr}, BindPort: m.BindPort, Logger: m.Logger})
	if err != nil {
		return nil, fmt.Errorf("listen for gossip: %w", err)
	}
	return t, nil
}
