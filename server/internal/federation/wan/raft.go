package wan

import (
	"crypto/sha256"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// Member identifies a server in the federation log.
type Member struct {
	Datacenter, Server string
	// Instance is random, and changes whenever the server discards its copy of the log.
	// A server that lost its vote therefore never votes again under the same ID (safety
	// rule 12).
	Instance string
	Address  string // host:port of the server
}

// Name returns DATACENTER/SERVER.
func (m Member) Name() string { return m.Datacenter + "/" + m.Server }

// ID returns the member's Raft ID.
func (m Member) ID() string { return m.Name() + "/" + m.Instance }

// String returns the member's Raft address.
func (m Member) String() string { return m.ID() + "/" + m.Address }

// ParseMember is the inverse of Name, ID and String. Missing parts are empty.
func ParseMember(s string) Member {
	part := append(strings.SplitN(s, "/", 4), "", "", "")
	return Member{part[0], part[1], part[2], part[3]}
}

// Raft returns the transport of self in one generation of the federation log. It accepts
// only connections that are meant for this generation and instance.
func (n *Network) Raft(generation string, self Member) raft.StreamLayer {
	return raftLayer{n.listen(raftProtocol, raftName(generation, self)), n, generation, self}
}

func raftName(generation string, m Member) string {
	return fmt.Sprintf("%.16x.forestall", sha256.Sum256([]byte(generation+" "+m.ID())))
}

type raftLayer struct {
	*Listener
	network    *Network
	generation string
	self       Member
}

func (r raftLayer) Addr() net.Addr { return address(r.self.String()) }

func (r raftLayer) Dial(to raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	m := ParseMember(string(to))
	return r.connect(r.network, target{raftProtocol, m.Datacenter, m.Address, raftName(r.generation, m)})
}
