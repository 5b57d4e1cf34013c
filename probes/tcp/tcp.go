// Package tcp checks that a resource accepts a TCP connection. This is a weak check: a
// hung process passes as long as its port is open.
package tcp

import (
	"context"

	"github.com/forestall/forestall/probes"
)

// Probe implements the tcp probe type.
func Probe(ctx context.Context, t probes.Target) probes.Result { return probes.Run(ctx, t, work) }

func work(ctx context.Context, t probes.Target) (probes.Answer, error) {
	c, err := probes.Dial(ctx, "tcp", t.Endpoint())
	if err != nil {
		return probes.Answer{}, err
	}
	c.Close()
	return probes.Answer{Reason: "connected to " + t.Endpoint()}, nil
}
