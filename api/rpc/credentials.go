package rpc

import (
	"crypto/tls"
	"net"

	"google.golang.org/grpc/credentials"
)

// terminatedTLS performs no handshake. It passes on the state of a connection whose TLS
// handshake is already complete, and treats any other connection as anonymous.
type terminatedTLS struct {
	credentials.TransportCredentials
}

func (t terminatedTLS) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c, ok := conn.(interface{ ConnectionState() tls.ConnectionState })
	if !ok {
		return t.TransportCredentials.ServerHandshake(conn)
	}
	return conn, credentials.TLSInfo{State: c.ConnectionState(), CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity}}, nil
}

func (t terminatedTLS) Clone() credentials.TransportCredentials { return t }
