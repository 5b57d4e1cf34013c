package postgres

import (
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/internal/db/pglogin"
)

// keptFor is how long other nodes use one session for their probes of a standby, because a login costs the server
// much more than the queries. The standby's own node and all probes of a primary test a new login each time.
const keptFor = 4500 * time.Millisecond

// keptSessions holds the idle sessions by address.
type keptSessions struct{ idle sync.Map }

type keptSession struct {
	*pgx.Conn
	until time.Time
}

// take returns the session for an address, or nil. The caller must close it, or put it back.
func (k *keptSessions) take(address string) *keptSession {
	stored, _ := k.idle.LoadAndDelete(address)
	s, _ := stored.(*keptSession)
	return s
}

// put keeps a session until its time is up, or closes it if there is another one.
func (k *keptSessions) put(address string, s *keptSession) {
	if _, taken := k.idle.LoadOrStore(address, s); taken {
		pglogin.Close(s.Conn)
		return
	}
	time.AfterFunc(time.Until(s.until), func() {
		if k.idle.CompareAndDelete(address, s) {
			pglogin.Close(s.Conn)
		}
	})
}
