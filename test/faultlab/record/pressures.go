package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// pressure consumes the given share of a program's headroom.
type pressure func(ctx context.Context, level float64) error

// counted returns a pressure that holds up to total items, numbered from 0.
func counted(total func() int, acquire, release func(ctx context.Context, i int) error) pressure {
	held := 0
	total = sync.OnceValue(total)
	return func(ctx context.Context, level float64) error {
		want := int(level * float64(total()))
		for ; held < want; held++ {
			if err := acquire(ctx, held); err != nil {
				return err
			}
		}
		for ; held > want; held-- {
			if err := release(ctx, held-1); err != nil {
				return err
			}
		}
		return nil
	}
}

func space(dir string) (fs unix.Statfs_t) {
	_ = unix.Statfs(dir, &fs) // without headroom nothing is injected, and the run shows no failure
	return fs
}

func fillDisk(dir string) pressure {
	block := make([]byte, 32<<10)
	return counted(func() int { fs := space(dir); return int(fs.Bavail) * int(fs.Bsize) / len(block) },
		func(_ context.Context, i int) error {
			f, err := os.OpenFile(dir+"/filler", os.O_CREATE|os.O_WRONLY, 0o644)
			if err != nil {
				return err
			}
			defer f.Close()
			_, err = f.WriteAt(block, int64(i*len(block)))
			return err
		},
		func(_ context.Context, i int) error { return os.Truncate(dir+"/filler", int64(i*len(block))) })
}

func fillInodes(dir string) pressure {
	name := func(i int) string { return fmt.Sprintf("%s/session-%d", dir, i) }
	return counted(func() int { return int(space(dir).Ffree) },
		func(_ context.Context, i int) error { return os.WriteFile(name(i), nil, 0o644) },
		func(_ context.Context, i int) error { return os.Remove(name(i)) })
}

// holdConnections uses up the program's file descriptors with idle connections.
func (in *instance) holdConnections(headroom int) pressure {
	var held []net.Conn
	in.onStop(func() {
		for _, c := range held {
			c.Close()
		}
	})
	return counted(func() int { return headroom },
		func(ctx context.Context, i int) error {
			c, err := new(net.Dialer).DialContext(ctx, "tcp", in.Address)
			if err == nil {
				held = append(held[:i], c)
			}
			return err
		},
		func(_ context.Context, i int) error { return held[i].Close() })
}

// slowProxy delays new connections, for programs that cannot be slowed from inside.
func (in *instance) slowProxy() error {
	if in.pressure != "latency" {
		return nil
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	in.onStop(func() { listener.Close() })
	var delay atomic.Int64
	in.front = listener.Addr().String()
	in.press["latency"] = func(_ context.Context, level float64) error {
		delay.Store(int64(level * (0.85 + 0.3*in.random.Float64()) * float64(time.Second)))
		return nil
	}
	forward := func(to, from net.Conn) {
		_, _ = io.Copy(to, from) // the client reports a broken connection
		to.Close()
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			time.AfterFunc(time.Duration(delay.Load()), func() {
				defer client.Close()
				if server, err := net.Dial("tcp", in.Address); err == nil {
					go forward(server, client)
					forward(client, server)
				}
			})
		}
	}()
	return nil
}
