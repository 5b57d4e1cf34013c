package tlsx

import (
	"crypto/tls"
	"slices"
)

// GRPCProtocol is the ALPN name of an HTTP/2 connection that carries only gRPC. A server
// hands it to gRPC's own transport, which is much cheaper than net/http. Servers that do
// not know the name choose "h2".
const GRPCProtocol = "forestall-grpc/1"

// ForGRPC returns a copy of a client configuration that offers GRPCProtocol. A client
// without a certificate does not offer it, because tokens are tracked per HTTP connection.
func ForGRPC(c *tls.Config) *tls.Config {
	if c == nil || len(c.Certificates) == 0 && c.GetClientCertificate == nil {
		return c
	}
	c = c.Clone()
	c.NextProtos = slices.Concat([]string{GRPCProtocol}, c.NextProtos)
	return c
}
