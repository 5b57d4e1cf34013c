package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// This file has the server and clients of `bench routing`. Both do minimal work, so that the
// proxy's cost dominates. A request is 8 bytes that hold the length of the response. Each
// response begins with the origin's listen address.

const addressSize = 24 // bytes of a response that hold the origin's address; also the minimum length

// origin accepts connections and serves requests until ctx ends.
func origin(ctx context.Context, _ *bench, args []string) error {
	if len(args) != 1 {
		return errors.New("usage: bench origin HOST:PORT")
	}
	l, err := net.Listen("tcp", args[0])
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { l.Close() })
	answer := make([]byte, 1<<20)
	copy(answer, fmt.Sprintf("%-*s", addressSize, args[0]))
	for {
		c, err := l.Accept()
		if err != nil {
			return nil
		}
		go serve(c, answer) // ends with its connection, or with the process
	}
}

func serve(c net.Conn, answer []byte) {
	defer c.Close()
	for request := make([]byte, 8); ; {
		if _, err := io.ReadFull(c, request); err != nil {
			return
		}
		for left := binary.BigEndian.Uint64(request); left > 0; {
			n, err := c.Write(answer[:min(left, uint64(len(answer)))])
			if err != nil {
				return
			}
			left -= uint64(n)
		}
	}
}

// originConn is a connection to an origin, direct or through a proxy.
type originConn struct {
	net.Conn
	buf []byte
}

func dialOrigin(address string) (*originConn, error) {
	c, err := net.DialTimeout("tcp", address, requestTimeout)
	if err != nil {
		return nil, err
	}
	return &originConn{Conn: c, buf: make([]byte, 8)}, nil
}

// send requests a response of n bytes, which the caller must read.
func (c *originConn) send(n uint64) error {
	binary.BigEndian.PutUint64(c.buf[:8], n)
	_, err := c.Write(c.buf[:8])
	return err
}

// respondingHost sends one request and returns the host that responded.
func (c *originConn) respondingHost() (string, error) {
	if err := c.SetDeadline(time.Now().Add(requestTimeout)); err != nil {
		return "", err
	}
	if err := c.send(addressSize); err != nil {
		return "", err
	}
	answer := make([]byte, addressSize)
	if _, err := io.ReadFull(c, answer); err != nil {
		return "", err
	}
	host, _, err := net.SplitHostPort(strings.TrimSpace(string(answer)))
	return host, err
}

// requestOnce sends one request on a new connection and returns the host that responded.
func requestOnce(address string) (string, error) {
	c, err := dialOrigin(address)
	if err != nil {
		return "", err
	}
	defer c.Close()
	return c.respondingHost()
}

// requestMany sends n requests on one connection, one per tick, and returns how many
// succeeded.
func requestMany(address string, n int, tick <-chan time.Time) (done int, err error) {
	c, err := dialOrigin(address)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	for done < n {
		<-tick
		if _, err := c.respondingHost(); err != nil {
			return done, err
		}
		done++
	}
	return done, nil
}

// runConcurrently calls f repeatedly in n goroutines, each until f fails or ctx ends. The end
// of ctx is not an error.
func runConcurrently(ctx context.Context, n int, f func(ctx context.Context, i int) error) error {
	var all sync.WaitGroup
	faults := make([]error, n)
	for i := range n {
		all.Go(func() {
			for ctx.Err() == nil && faults[i] == nil {
				faults[i] = f(ctx, i)
			}
		})
	}
	all.Wait()
	return errors.Join(faults...)
}

// bulk returns the throughput of n connections to address, in bytes per second.
func bulk(ctx context.Context, address string, n int, lasts time.Duration) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, lasts)
	defer cancel()
	var bytes atomic.Int64
	began := time.Now()
	err := runConcurrently(ctx, n, func(ctx context.Context, _ int) error {
		c, err := dialOrigin(address)
		if err != nil {
			return err
		}
		defer c.Close()
		if err := errors.Join(c.SetDeadline(began.Add(lasts)), c.send(1<<62)); err != nil {
			return err
		}
		buf := make([]byte, 1<<20)
		for {
			got, err := c.Read(buf)
			bytes.Add(int64(got))
			if err != nil {
				<-ctx.Done() // the read deadline has passed
				return nil
			}
		}
	})
	return float64(bytes.Load()) / time.Since(began).Seconds(), err
}

// connections returns how many connections per second n clients open, use for one request and
// close.
func connections(ctx context.Context, address string, n int, lasts time.Duration) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, lasts)
	defer cancel()
	var done atomic.Int64
	began := time.Now()
	err := runConcurrently(ctx, n, func(context.Context, int) error {
		if _, err := requestOnce(address); err != nil {
			return err
		}
		done.Add(1)
		return nil
	})
	return float64(done.Load()) / time.Since(began).Seconds(), err
}

// latencies returns the latency of each request on n persistent connections, which each send
// at a fixed interval.
func latencies(ctx context.Context, address string, n int, every, lasts time.Duration) ([]time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, lasts)
	defer cancel()
	var mu sync.Mutex // guards all
	var all []time.Duration
	err := runConcurrently(ctx, n, func(ctx context.Context, i int) error {
		c, err := dialOrigin(address)
		if err != nil {
			return err
		}
		defer c.Close()
		if sleep(ctx, every*time.Duration(i)/time.Duration(n)) != nil { // stagger the connections
			return nil
		}
		tick := time.NewTicker(every)
		defer tick.Stop()
		var took []time.Duration
		for {
			select {
			case <-ctx.Done():
				mu.Lock()
				defer mu.Unlock()
				all = append(all, took...)
				return nil
			case <-tick.C:
			}
			began := time.Now()
			if _, err := c.respondingHost(); err != nil {
				return err
			}
			took = append(took, time.Since(began))
		}
	})
	return all, err
}
