package agent

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/lazyregexp"
)

// Sentinel configures the agent's responses to Redis Sentinel's discovery commands.
type Sentinel struct {
	// Listen is the host:port to serve on, such as 10.0.1.1:26379. Required.
	Listen string `json:"listen"`
	// Masters lists the Redis groups to publish. This node must route them. Required.
	Masters []SentinelMaster `json:"masters"`
	// Peers lists the host:port of the agents that publish these groups, for
	// SENTINEL SENTINELS. Default: those on the hosts of the group's Redis servers.
	Peers []string `json:"peers,omitempty"`
	// PasswordFile is the path of a one-line file with the password that clients must
	// send. Default: no authentication.
	PasswordFile string `json:"password_file,omitempty"`
	// CertFile is the path of a PEM certificate chain. With it, clients must use TLS.
	// Default: no encryption.
	CertFile string `json:"cert_file,omitempty"`
	// KeyFile is the path of the private key for cert_file. Default: none.
	KeyFile string `json:"key_file,omitempty"`
}

// SentinelMaster maps a Redis group to the master name that its clients use.
type SentinelMaster struct {
	// Group is the group whose primary and replicas are published. Required.
	Group forestall.GroupID `json:"group"`
	// Name is the master name, such as mymaster. Default: the group's ID.
	Name string `json:"name,omitempty"`
}

// MasterName returns Name or its default.
func (m SentinelMaster) MasterName() string { return cmp.Or(m.Name, string(m.Group)) }

// sentinelName excludes spaces, which separate the fields of a notification.
var sentinelName = lazyregexp.New(`^[!-~]{0,256}$`)

func (s Sentinel) check(fault reportFunc) {
	if s.Listen+s.PasswordFile+s.CertFile+s.KeyFile == "" && len(s.Masters)+len(s.Peers) == 0 {
		return
	}
	if !hostPort(s.Listen) {
		fault("sentinel.listen", s.Listen, "use host:port, such as 10.0.1.1:26379")
	}
	if len(s.Masters) == 0 {
		fault("sentinel.masters", "", "list the Redis groups to publish")
	}
	for i, m := range s.Masters {
		at, before := fmt.Sprintf("sentinel.masters[%d].", i), s.Masters[:i]
		checkGroup(m.Group, slices.ContainsFunc(before, func(x SentinelMaster) bool { return x.Group == m.Group }), at+"group", fault)
		switch {
		case !sentinelName.MatchString(m.Name):
			fault(at+"name", m.Name, "use up to 256 ASCII characters without spaces")
		case slices.ContainsFunc(before, func(x SentinelMaster) bool { return x.MasterName() == m.MasterName() }):
			fault(at+"name", m.MasterName(), "give each group its own name")
		}
	}
	for i, peer := range s.Peers {
		if !hostPort(peer) {
			fault(fmt.Sprintf("sentinel.peers[%d]", i), peer, "use the host:port of another agent's sentinel.listen")
		}
	}
	for _, file := range [][2]string{{"password_file", s.PasswordFile}, {"cert_file", s.CertFile}, {"key_file", s.KeyFile}} {
		if file[1] != "" && !filepath.IsAbs(file[1]) {
			fault("sentinel."+file[0], file[1], "use an absolute path")
		}
	}
	if (s.CertFile == "") != (s.KeyFile == "") {
		fault("sentinel.key_file", s.KeyFile, "set both sentinel.cert_file and sentinel.key_file")
	}
}
