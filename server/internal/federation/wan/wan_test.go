package wan

import (
	"context"
	"crypto/tls"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/testkit/memnet"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func certificate(ca *tlsx.CA, role string) func() *tls.Certificate {
	id := tlsx.Identity{Cluster: ca.Cluster(), Role: role, Name: "s1"}
	key, request, err := tlsx.NewRequest(id)
	c := must(tls.X509KeyPair(must(ca.Issue(must(request, err), id, nil, nil, time.Hour)), key))
	return func() *tls.Certificate { return &c }
}

func TestRaftAcceptsOnlyMembersOfTheSameGeneration(t *testing.T) {
	for _, c := range []struct {
		name, ca, role, generation, instance string
		accepted                             bool
	}{
		{"member", "west", tlsx.RoleServer, "1", "a", true},
		{"agent", "west", tlsx.RoleAgent, "1", "a", false},
		{"certificate for west from the CA of north", "north", tlsx.RoleServer, "1", "a", false},
		{"other generation", "west", tlsx.RoleServer, "2", "a", false},
		{"former instance", "west", tlsx.RoleServer, "1", "b", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			cas := map[string]*tlsx.CA{"east": must(tlsx.NewCA("east")), "west": must(tlsx.NewCA("west")), "north": must(tlsx.NewCA("west"))}
			bundle := func(name string) []Site { return []Site{{name, string(cas[name].CertificatePEM())}} }
			hosts := memnet.New(1)
			east := &Network{Certificate: certificate(cas["east"], tlsx.RoleServer), Sites: bundle}
			west := &Network{Certificate: certificate(cas[c.ca], c.role), Sites: bundle, Dial: hosts.Host("west").DialContext}
			port := must(hosts.Host("east").Listen(1))
			server, client := east.Raft("1", ParseMember("east/s1/a")), west.Raft(c.generation, Member{})
			defer port.Close()
			defer server.Close()
			defer client.Close()
			go func() {
				conn := tls.Server(must(port.Accept()), east.TLS())
				defer conn.Close()
				if conn.HandshakeContext(context.Background()) == nil {
					east.Serve(conn)
				}
			}()
			accepted := make(chan net.Conn, 1)
			go func() {
				if conn, err := server.Accept(); err == nil {
					accepted <- conn
				}
			}()
			_, err := client.Dial(raft.ServerAddress("east/s1/"+c.instance+"/east:1"), 0)
			if time.Sleep(time.Second); (len(accepted) == 1) != c.accepted {
				t.Errorf("%s: accepted %d connections; dial returned %v", c.name, len(accepted), err)
			}
		})
	}
}

func FuzzReadFrame(f *testing.F) {
	f.Add(frame([]byte("ping")))
	f.Add([]byte{0xff, 0xff, 1})
	f.Fuzz(func(t *testing.T, data []byte) {
		near, far := net.Pipe()
		defer near.Close()
		go func() {
			defer far.Close()
			_, _ = far.Write(data)
		}()
		if b, err := readFrame(near); err == nil && string(frame(b)) != string(data[:len(b)+2]) {
			t.Errorf("read %q from %q", b, data)
		}
	})
}
