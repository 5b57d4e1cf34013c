package agent

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/test/bufconn"
)

// HTTP/2 frames: empty settings, and a GOAWAY that rejects every stream.
const (
	settingsFrame = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
	goAwayFrame   = "\x00\x00\x08\x07\x00\x00\x00\x00\x00" + "\x00\x00\x00\x00\x00\x00\x00\x00"
)

func TestAgentLeavesServerThatRejectsItsStreamAndVanishes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, lost := newCluster(t, "s2"), bufconn.Listen(64<<10)
		c.servers["s1"] = lost
		go func() { // it accepts only one connection
			conn, err := lost.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			io.WriteString(conn, settingsFrame)
			time.Sleep(100 * time.Millisecond)
			io.WriteString(conn, goAwayFrame)
			io.Copy(io.Discard, conn)
		}()
		start(t, c, "s1", "s2")
		time.Sleep(silentFor)
		c.do(func() {
			if c.got.reports == 0 {
				t.Error("the agent is still waiting for the lost server")
			}
		})
	})
}
