package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// An engine forwards a published port past the host's input rules. A relay listens like any other program
// instead. It is a process of its own, so that it outlives the agent.

const (
	// relayDrain is how long clients may take to read the last responses of a container that has exited.
	relayDrain = 10 * time.Second
	// firstExtraFile is the descriptor of exec.Cmd.ExtraFiles[0].
	firstExtraFile = 3
)

// startRelay starts a process that serves the ports until the container's first process exits.
func (d *Driver) startRelay(first procset.Proc, ip string, ports []publishedPort) error {
	if len(ports) == 0 {
		return nil
	} else if ip == "" {
		return errors.New("the container has no IPv4 address; give the engine's default network some, or set process.container.publish to engine")
	}
	cmd := exec.Command(d.cfg.Relay[0], slices.Concat(d.cfg.Relay[1:], []string{strconv.Itoa(first.PID), fmt.Sprint(first.Start)})...)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = "/", []string{}, &syscall.SysProcAttr{Setsid: true}
	for _, p := range ports {
		socket, err := listeningSocket(p.address)
		if err != nil {
			return err
		}
		defer socket.Close() //nolint:errcheck // the relay has its own descriptor
		cmd.ExtraFiles, cmd.Args = append(cmd.ExtraFiles, socket), append(cmd.Args, owned.Address(ip, p.inner))
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	go func() { _ = cmd.Wait() }() // probes notice a relay that has failed
	return nil
}

func listeningSocket(address string) (*os.File, error) {
	l, err := new(net.ListenConfig).Listen(context.Background(), "tcp", address)
	if err != nil {
		return nil, err
	}
	defer l.Close() //nolint:errcheck // the file is a duplicate
	return l.(*net.TCPListener).File()
}

// Relay is the program of startRelay. Its arguments are the ID and start time of the container's first process, and
// the destination of each inherited socket.
func Relay(ctx context.Context, args []string) error {
	var first procset.Proc
	if len(args) < 3 {
		return errors.New("the agent starts this command itself")
	} else if _, err := fmt.Sscan(args[0]+" "+args[1], &first.PID, &first.Start); err != nil {
		return err
	}
	var serving sync.WaitGroup
	running, exited := context.WithCancel(ctx)
	defer exited()
	for i, destination := range args[2:] {
		socket := os.NewFile(uintptr(firstExtraFile+i), destination)
		l, err := net.FileListener(socket)
		if err = errors.Join(err, socket.Close()); err != nil {
			return err
		}
		context.AfterFunc(running, func() { _ = l.Close() })
		serving.Go(func() {
			for running.Err() == nil {
				if client, err := l.Accept(); err == nil {
					serving.Go(func() { relay(running, client.(*net.TCPConn), destination) })
				} else {
					_ = owned.Sleep(running, 10*time.Millisecond) // out of descriptors, or closed
				}
			}
		})
	}
	err := first.Ended(ctx)
	exited()
	drained, done := context.WithTimeout(ctx, relayDrain)
	go func() { serving.Wait(); done() }()
	<-drained.Done()
	return err
}

// relay passes on data, half-closes and resets in both directions.
func relay(ctx context.Context, client *net.TCPConn, destination string) {
	defer client.Close() //nolint:errcheck // nothing is buffered
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", destination)
	if err != nil {
		_ = client.SetLinger(0)
		return
	}
	server := conn.(*net.TCPConn)
	defer server.Close() //nolint:errcheck // nothing is buffered
	// pass reports whether from has ended its stream in order, and to has received all of it.
	pass := func(to, from *net.TCPConn) bool {
		_, err := io.Copy(to, from)
		return err == nil && to.CloseWrite() == nil
	}
	var requests sync.WaitGroup
	requests.Go(func() {
		if !pass(server, client) { // a server may respond without reading the whole request
			_ = server.SetReadDeadline(time.Now().Add(time.Second))
		}
	})
	if !pass(client, server) {
		_, _ = client.SetLinger(0), server.SetLinger(0)
		_, _ = client.Close(), server.Close()
	}
	requests.Wait()
}
