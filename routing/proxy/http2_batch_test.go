package proxy

import (
	"bytes"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// withBatchConn runs test on an unbuffered connection, on which a read returns at most one write.
func withBatchConn(t *testing.T, test func(t *testing.T, c, peer net.Conn)) {
	synctest.Test(t, func(t *testing.T) {
		c, peer := net.Pipe()
		defer func() { noError(t, peer.Close()) }()
		test(t, newBatchConn(c), peer)
	})
}

func TestBatchCombinesWritesWithoutDelay(t *testing.T) {
	withBatchConn(t, func(t *testing.T, c, peer net.Conn) {
		began, b := time.Now(), make([]byte, 10)
		for _, frame := range []string{"a", "b", "c"} {
			_, err := io.WriteString(c, frame)
			noError(t, err)
			synctest.Wait()
		}
		for _, want := range []string{"a", "bc"} {
			if n, err := peer.Read(b); string(b[:n]) != want || time.Since(began) > 0 {
				t.Errorf("got %q after %s, want %q: %v", b[:n], time.Since(began), want, err)
			}
		}
	})
}

func TestBatchDeliversAllWritesInOrderBeforeItCloses(t *testing.T) {
	withBatchConn(t, func(t *testing.T, c, peer net.Conn) {
		var want bytes.Buffer
		go func() {
			for i, size := range []int{1, 3 * chunkSize, 9, chunkSize, 5000, 5000, 5000, 5000, chunkSize + 1, 1, 1} {
				_, _ = io.MultiWriter(&want, c).Write(bytes.Repeat([]byte{byte(i)}, size)) // the reader notices a loss
			}
			_ = c.Close()
		}()
		if got, err := io.ReadAll(peer); !bytes.Equal(got, want.Bytes()) {
			t.Errorf("got %d bytes, want %d: %v", len(got), want.Len(), err)
		}
	})
}

func TestBatchForAStalledPeerIsBoundedAndEndsWithEitherSide(t *testing.T) {
	for side, want := range []error{net.ErrClosed, io.ErrClosedPipe} {
		withBatchConn(t, func(t *testing.T, c, peer net.Conn) {
			time.AfterFunc(time.Minute, func() { _ = []net.Conn{c, peer}[side].Close() })
			var err error
			for accepted := 0; err == nil && accepted <= 2*chunkSize; accepted += 100 {
				_, err = c.Write(make([]byte, 100))
			}
			if !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
			time.Sleep(2 * lateResponseWait)
			if _, err := peer.Read(make([]byte, 1)); err == nil {
				t.Error("the connection is still open")
			}
		})
	}
}
