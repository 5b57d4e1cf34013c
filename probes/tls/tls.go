// Package tls performs a TLS handshake and reports when the certificates expire. It
// sends no application data.
package tls

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"time"

	"github.com/forestall/forestall/probes"
)

// Probe implements the tls probe type.
func Probe(ctx context.Context, t probes.Target) probes.Result { return probes.Run(ctx, t, work) }

func work(ctx context.Context, t probes.Target) (a probes.Answer, err error) {
	secure, err := probes.TLS(t, cmp.Or(t.Spec.Options["tls"], "verify"), &a.Ends)
	if err != nil {
		return a, err
	}
	c, err := probes.Dial(ctx, "tcp", t.Endpoint())
	if err != nil {
		return a, err
	}
	defer c.Close()
	client := tls.Client(c, secure)
	if err := client.HandshakeContext(ctx); err != nil {
		return a, fmt.Errorf("handshake: %w", err)
	}
	a.Reason = tls.VersionName(client.ConnectionState().Version)
	if !a.Ends.IsZero() {
		a.Reason += fmt.Sprintf(", certificate valid until %s", a.Ends.UTC().Format(time.DateTime))
	}
	return a, nil
}
