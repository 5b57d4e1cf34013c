package proxy

import (
	"bufio"
	"cmp"
	"net"
	"runtime"
	"sync"
	"time"
)

// batchConn reads and writes many HTTP/2 frames with one system call, where net/http makes one or two for each.
// It never waits for more data: a batch is sent once the goroutines that are ready to run have had their turn.
type batchConn struct {
	net.Conn
	in *bufio.Reader

	mu      sync.Mutex // guards the fields below
	changed sync.Cond
	batch   []byte // from getChunk; nil if empty
	sending bool   // send is running
	closed  bool
	err     error // ends all writes
}

func newBatchConn(c net.Conn) *batchConn {
	b := &batchConn{Conn: c, in: bufio.NewReader(c)}
	b.changed.L = &b.mu
	return b
}

func (c *batchConn) Read(b []byte) (int, error) { return c.in.Read(b) }

// Write blocks while the batch has no room. Its error may be that of an earlier write. It must not be
// called concurrently.
func (c *batchConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	for c.err == nil && c.sending && len(c.batch)+len(b) > chunkSize {
		c.changed.Wait()
	}
	if c.err == nil && !c.sending && len(b) > chunkSize/2 { // not worth a copy
		c.mu.Unlock()
		return c.Conn.Write(b)
	}
	defer c.mu.Unlock()
	if c.err != nil {
		return 0, c.err
	}
	if c.batch == nil {
		c.batch = getChunk()[:0]
	}
	if c.batch = append(c.batch, b...); !c.sending {
		c.sending = true
		go c.send()
	}
	return len(b), nil
}

// send writes batches until none is left.
func (c *batchConn) send() {
	for {
		runtime.Gosched()
		c.mu.Lock()
		batch, closed := c.batch, c.closed
		c.batch, c.sending = nil, batch != nil
		c.mu.Unlock()
		c.changed.Broadcast()
		if batch == nil {
			if closed {
				_ = c.Conn.Close()
			}
			return
		}
		_, err := c.Conn.Write(batch)
		putChunk(batch)
		if err != nil {
			c.mu.Lock()
			c.batch, c.err = nil, cmp.Or(c.err, err)
			c.mu.Unlock()
		}
	}
}

// Close does not block. Data that Write has accepted gets a short time to leave.
func (c *batchConn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed, c.err = true, net.ErrClosed
	c.changed.Broadcast()
	if c.sending {
		return c.SetDeadline(time.Now().Add(lateResponseWait))
	}
	return c.Conn.Close()
}
