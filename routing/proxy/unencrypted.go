package proxy

import (
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
)

// maxDeclined limits the hosts that are not offered TLS. Beyond it, none is.
const maxDeclined = 4096

// unencryptedClients tracks the PostgreSQL sessions of a route that do not use TLS. The leader requires TLS
// once there are none.
type unencryptedClients struct {
	mu       sync.Mutex
	open     int
	last     routing.Unencrypted
	declined map[string]bool // by host
}

func hostOf(client net.Conn) string {
	host, _, _ := net.SplitHostPort(client.RemoteAddr().String())
	return host
}

// add records a session until end is called.
func (u *unencryptedClients) add(client net.Conn, user string) (end func()) {
	who := fmt.Sprintf("user %.63q from %s", user, hostOf(client))
	note := func(change int) {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.open, u.last = u.open+change, routing.Unencrypted{Client: who, At: time.Now()}
	}
	note(1)
	return func() { note(-1) }
}

// decline stops the offer of TLS to a client's host. Inside TLS, the router needs the password itself, which
// a pooler with only a SCRAM secret does not have.
func (u *unencryptedClients) decline(client net.Conn) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.declined == nil {
		u.declined = map[string]bool{}
	}
	if len(u.declined) < maxDeclined {
		u.declined[hostOf(client)] = true
	}
}

func (u *unencryptedClients) declines(client net.Conn) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return len(u.declined) == maxDeclined || len(u.declined) > 0 && u.declined[hostOf(client)]
}

// Unencrypted returns the latest PostgreSQL client without TLS of each group that has had one.
func (p *Proxy) Unencrypted() map[forestall.GroupID]routing.Unencrypted {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := map[forestall.GroupID]routing.Unencrypted{}
	for group, rt := range p.routes {
		u := &rt.tls.unencrypted
		u.mu.Lock()
		if u.open > 0 {
			u.last.At = time.Now()
		}
		if u.last.Client != "" {
			all[group] = u.last
		}
		u.mu.Unlock()
	}
	return all
}
