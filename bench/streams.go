package main

import (
	"bufio"
	"context"
	"io"
	"net"
	"time"

	"github.com/prometheus/procfs"
)

// bytesPerStream opens n idle event streams, and returns by how much each has grown the proxy's resident memory.
func (w *proxyPath) bytesPerStream(ctx context.Context, n int) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	before, err := w.resident()
	for i := 0; i < n && err == nil; i++ {
		err = openStream(ctx, w.address)
	}
	if err != nil {
		return 0, err
	}
	time.Sleep(3 * time.Second) // for the garbage collector
	after, err := w.resident()
	return (after - before) / n, err
}

// openStream leaves an event stream open until ctx ends.
func openStream(ctx context.Context, address string) error {
	c, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = c.Close() })
	_, err = io.WriteString(c, "GET /events HTTP/1.1\r\nHost: flow\r\nAccept: text/event-stream\r\n\r\n")
	for in, line := bufio.NewReader(c), ""; err == nil && line != "data: 1\n"; {
		line, err = in.ReadString('\n')
	}
	return err
}

func (w *proxyPath) resident() (int, error) {
	p, err := procfs.NewProc(w.pid)
	if err != nil {
		return 0, err
	}
	stat, err := p.Stat()
	return stat.ResidentMemory(), err
}
