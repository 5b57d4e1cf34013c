package agent

import (
	"errors"
	"testing"

	"google.golang.org/grpc"

	"github.com/forestall/forestall"
)

func TestNobodyIsAskedByAnAgentThatStopped(t *testing.T) {
	c := connections[string]{dial: func(string) (*grpc.ClientConn, error) { return new(grpc.ClientConn), nil }}
	c.close()
	if _, err := c.to("east-1"); !errors.Is(err, forestall.ErrUnavailable) {
		t.Errorf("a connection that nobody closes: %v", err)
	}
}
