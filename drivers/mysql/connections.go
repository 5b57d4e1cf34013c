package mysql

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/mysqllogin"
)

// Standbys, agents and probes share max_connections with the clients. This file keeps a connection
// pool from locking them out of the primary.

// raisedLimit is max_connections as an operator has set it, and with the connections that Forestall has added.
type raisedLimit struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
}

// chosen returns the operator's limit, given the server's.
func (r raisedLimit) chosen(limit int64) int64 {
	if r.From < limit && limit <= r.To {
		return r.From
	}
	return limit
}

// freeReservedConnection keeps a connection available on a full server. The server admits one privileged
// session beyond its limit, so the limit rises when one of Forestall's lasting sessions has taken that place.
func (s *server) freeReservedConnection(ctx context.Context) error {
	counts, err := s.query(ctx, "SHOW GLOBAL STATUS LIKE 'Threads_connected'")
	limits, limitErr := s.query(ctx, "SELECT @@max_connections AS value")
	if err = cmp.Or(err, limitErr); err != nil {
		return err
	}
	used, limit := counts[0].Int("value"), limits[0].Int("value")
	chosen := s.r.Raised.chosen(limit)
	switch {
	case used <= chosen && limit == chosen:
		return s.change(func(r *record) { r.Raised = raisedLimit{} })
	case used < chosen:
		return s.setGlobal(ctx, "max_connections", strconv.FormatInt(chosen, 10))
	case used <= limit:
		return nil
	}
	all, err := s.sessions(ctx, func(row mysqllogin.Row) bool { return row["user"] != "system user" })
	if len(all) == 0 {
		return err
	}
	newest := slices.MaxFunc(all, func(a, b mysqllogin.Row) int { return cmp.Compare(a.Int("id"), b.Int("id")) })
	if isClient(newest) || !isReplica(newest) && !isCopyRequest(newest) && newest["host"] != "localhost" {
		return nil
	}
	if err := s.change(func(r *record) { r.Raised = raisedLimit{chosen, limit + 1} }); err != nil {
		return err
	}
	s.noteReversal("max_connections", fmt.Sprintf("clients use all %d connections, so Forestall adds its own", chosen))
	return s.setGlobal(ctx, "max_connections", strconv.FormatInt(limit+1, 10))
}

// loginReserved repeats a privileged login for a moment. Each client that a full server rejects holds the reserved
// connection until it has authenticated.
func loginReserved(ctx context.Context, login mysqllogin.Login) (c *mysqllogin.Conn, err error) {
	began := time.Now()
	_ = poll(ctx, func() (bool, error) { // err has the result
		c, err = mysqllogin.Open(ctx, login)
		return mysqllogin.Code(err) != mysqllogin.TooManyConnections || time.Since(began) > remoteTimeout/2, nil
	})
	return c, err
}

// retryReceiver restarts the receiver repeatedly, for a moment, while the source has no free connection. The receiver
// itself tries only once a second, and clients that are about to be rejected usually occupy the reserved connection.
func (s *server) retryReceiver(ctx context.Context) error {
	began, retried := time.Now(), false
	return poll(ctx, func() (bool, error) {
		st, err := s.status(ctx)
		switch {
		case err != nil || !st.receiving() || st.source() != "" || time.Since(began) > remoteTimeout/2:
			return true, err
		case !st.applying() || !st.caughtUp(): // MariaDB could discard its relay log
			return true, nil
		case st.replica.Int("last_io_errno") == mysqllogin.TooManyConnections:
			retried = true
			return false, cmp.Or(s.stopReceiver(ctx), s.exec(ctx, "START REPLICA IO_THREAD"))
		}
		return !retried || st.replica.Int("last_io_errno") != 0, nil // without an error, the attempt has not ended
	})
}

// reservedConnections is how many connections one account must leave to the others.
const reservedConnections = 16

// defaultUserLimit is max_user_connections for the default max_connections. MariaDB can change the
// limit only if it has started with one.
const defaultUserLimit = 151 - reservedConnections

// reserveConnections makes max_user_connections follow max_connections, unless an operator has set it.
func (s *server) reserveConnections(ctx context.Context) error {
	if len(s.r.Shared.UserLimits) == 0 || s.inSpec("max_user_connections") {
		return nil
	}
	rows, err := s.query(ctx, "SELECT @@max_connections AS total, @@global.max_user_connections AS each_user")
	if err != nil {
		return err
	}
	total, current := s.r.Raised.chosen(rows[0].Int("total")), rows[0].Int("each_user")
	want := max(total-reservedConnections, reservedConnections) // the limit also applies to Forestall's accounts
	if current == want || current != defaultUserLimit && !slices.Contains(s.r.Shared.UserLimits, current) {
		return nil
	}
	if err := s.change(func(r *record) { r.Shared.UserLimits = []int64{current, want} }); err != nil {
		return err
	}
	return s.setGlobal(ctx, "max_user_connections", strconv.FormatInt(want, 10))
}

// connectionsUsedUp reports whether a standby would find too few free connections.
func (s *server) connectionsUsedUp(ctx context.Context) (bool, error) {
	full, err := s.texts(ctx, "SELECT 1 FROM DUAL WHERE (SELECT COUNT(*) FROM information_schema.processlist) + 2 >= @@max_connections")
	return len(full) > 0, err
}

// makeRoomForWriters disconnects the clients of a standby that is about to be promoted, if they hold all connections.
func (s *server) makeRoomForWriters(ctx context.Context) error {
	if full, _ := s.connectionsUsedUp(ctx); !full { // an error must not prevent the promotion
		return nil
	}
	s.warn("disconnected the standby's clients, because they held all connections")
	return s.disconnectClients(ctx)
}

// admitWithin covers several attempts of a standby to connect.
const admitWithin = 3 * time.Second

// admitStandby frees connections on a primary that is read-only for lack of a synchronous standby. Pools
// reconnect at once, so it disconnects the newer half of the clients repeatedly. It returns the latest status.
func (s *server) admitStandby(ctx context.Context) (status, error) {
	var crowded bool
	for began := time.Now(); ; {
		st, err := s.status(ctx)
		if err != nil || !st.server.On("read_only") || !st.sync.lacksStandbys() || st.sync.waiting() || time.Since(began) > admitWithin {
			return st, err
		}
		full, err := s.connectionsUsedUp(ctx)
		if crowded = crowded || full; !crowded && time.Since(began) > admitWithin/6 {
			return st, err
		}
		if full {
			var clients []mysqllogin.Row
			clients, err = s.sessions(ctx, func(row mysqllogin.Row) bool { return isClient(row) && row["user"] != "unauthenticated user" })
			slices.SortFunc(clients, func(a, b mysqllogin.Row) int { return cmp.Compare(a.Int("id"), b.Int("id")) })
			err = cmp.Or(err, s.disconnect(ctx, clients[len(clients)/2:]))
		}
		if err = cmp.Or(err, owned.Sleep(ctx, 10*time.Millisecond)); err != nil {
			return st, err
		}
	}
}

// whenAdmitted repeats a login while the source has no free connection, until its agent has
// had time to free some.
func whenAdmitted(ctx context.Context, login func() error) error {
	began := time.Now()
	return poll(ctx, func() (bool, error) {
		if err := login(); mysqllogin.Code(err) != mysqllogin.TooManyConnections || time.Since(began) > connectionPatience {
			return true, err
		}
		return false, nil
	})
}

// connectionPatience is how long a rejoin waits for a source that rejects its connections.
const connectionPatience = 20 * time.Second
