package redis

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/redislogin"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/lazyregexp"
)

// link describes the replication of a server that is not the primary.
type link struct {
	position forestall.Position
	lag      forestall.Bytes // 0 if the source cannot be queried
	// fault is what prevents replication, or a query of the source.
	fault error
}

// checkLink compares the local server, which is in state s, with its source. It also admits a replica
// whose source has restarted. within limits the queries of the source. It fails only if the local server does.
func (d *Driver) checkLink(ctx context.Context, ref drivers.Ref, p resourceDir, r record, c *resp.Conn, s state, within time.Duration) (l link, err error) {
	l.position = s.position()
	var own extent
	measure := func() (err error) {
		if own, err = d.measure(ctx, p, r, c, s); err == nil && r.Source != "" && own.Tail != 0 {
			err = publishTail(ctx, c, s, own)
		}
		l.position = own.position()
		return err
	}
	if r.Source == "" {
		err := measure()
		return l, err
	}
	remote, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	from, fault := dialSource(remote, ref, r.Source)
	if l.fault = fault; fault != nil {
		err := measure()
		return l, err
	}
	defer from.conn.Close()
	l.lag = forestall.Bytes(max(from.offset, s.offset) - s.offset)
	switch {
	case !from.admitted(s) && !s.syncing && !s.loading:
		if err = measure(); err == nil && !beingReleased(p) {
			l.fault = from.readmit(ctx, ref, c, s, own)
		}
		return l, err
	case !s.linked:
		err = measure()
	case !s.streamed && l.lag == 0:
		// After a diskless full synchronization, the link can be up for a second before the source streams.
		// This message shows when it does. On an error, the source's periodic ping has the same effect.
		_, _ = from.conn.Do(remote, "PUBLISH", "__forestall__:sync", "")
	case s.idle >= silentAfter && l.lag > 0 && uint64(l.lag) <= from.backlog/2: // a new connection needs no full synchronization
		err = dropStalledLink(ctx, c)
	}
	l.fault = d.checkSyncRestarts(remote, p, from, s)
	if stored, _ := d.pointing.Load(p.String()); stored != nil && !s.linked {
		l.fault = stored.(error)
	}
	return l, err
}

// dropStalledLink makes a replica reconnect if it still receives nothing, although its source responds and has new writes.
// After an outage of the network, TCP's back-off can stall the old connection until repl-timeout.
func dropStalledLink(ctx context.Context, c *resp.Conn) error {
	const inFlight = 100 * time.Millisecond
	if err := owned.Sleep(ctx, inFlight); err != nil {
		return err
	}
	s, err := queryState(ctx, c)
	if err != nil || s.idle < silentAfter {
		return err
	}
	return run(ctx, c, []string{"CLIENT", "KILL", "TYPE", "master"})
}

// beingReleased reads the state file again, because a release may have begun or ended during a status check.
func beingReleased(p resourceDir) bool {
	r, err := stateFile.Read(p.Place)
	return err == nil && (r.Released || !stateFile.In(p.Place))
}

// syncAttempts tracks the full synchronizations of a source since the replica last streamed.
type syncAttempts struct {
	run    string
	before uint64 // the source's count at that time
	fault  error
}

var errSyncRestarts = errors.New("the full synchronization keeps restarting")

// writeFailure matches what a replica logs if it cannot store its source's snapshot.
var writeFailure = lazyregexp.New(`short write|No space left|quota exceeded|Read-only file system|Input/output error|Permission denied`)

// checkSyncRestarts returns errSyncRestarts once several full synchronizations have failed in a row.
// Unless the local disk is at fault, only the source's log has the reason.
func (d *Driver) checkSyncRestarts(ctx context.Context, p resourceDir, from upstream, s state) error {
	stored, _ := d.syncs.Load(p.String())
	a, _ := stored.(syncAttempts)
	if a.run != from.run || s.linked && s.streamed {
		a = syncAttempts{run: from.run, before: from.fullSyncs}
	}
	// The count includes other replicas, so each connected one is allowed one synchronization.
	if a.fault == nil && from.fullSyncs >= a.before+from.replicas+2 {
		limit, _, _ := configGet(ctx, from.conn, "client-output-buffer-limit") // the message is useful without it
		a.fault = drivers.Because(forestall.RepairConfiguration,
			"raise the replica class of client-output-buffer-limit in redis.settings; if the logs of the two servers show a timeout instead, raise repl-timeout",
			fmt.Errorf("%w, usually because the writes during it exceed the primary's client-output-buffer-limit (%s)", errSyncRestarts, limit))
		if slices.ContainsFunc(p.LastLines(), writeFailure.MatchString) {
			a.fault = drivers.Because(forestall.RepairHost, "free space on this node's data disk, or repair it", fmt.Errorf("%w, because the replica cannot write to its disk", errSyncRestarts))
		}
	}
	d.syncs.Store(p.String(), a)
	return a.fault
}

var errNotPrimary = errors.New("it is not serving as the primary")

// sourceError adds the cause to an error in a query of a source. It returns nil if err is nil.
func sourceError(address string, err error) error {
	if err == nil {
		return nil
	}
	cause, remedy := forestall.RepairSource, "check the primary, and the network between the two nodes"
	var file *fs.PathError
	switch kind := resp.Kind(err); {
	case errors.Is(err, resp.ErrMaxClients):
		remedy = "raise maxclients in redis.settings, or close connections to the primary"
	case errors.Is(err, redislogin.ErrTLSPort):
		remedy = "" // the error has it
	case errors.Is(err, redislogin.ErrCertificate):
		cause, remedy = forestall.RepairConfiguration, "correct the files of redis.tls on both nodes"
	case kind == "WRONGPASS", kind == "NOAUTH", kind == "NOPERM", errors.As(err, &file), errors.Is(err, forestall.ErrInvalid):
		cause, remedy = forestall.RepairConfiguration, "put the same password in redis.password_file on all nodes, and leave the user forestall unchanged"
	}
	return drivers.Because(cause, remedy, fmt.Errorf("source %s: %w", address, err))
}

// withRemedy returns the text of err, followed by its remedy if it has one.
func withRemedy(err error) string {
	if _, remedy := drivers.CauseOf(err); remedy != "" {
		return err.Error() + "; " + remedy
	}
	return err.Error()
}

// unready returns why a replica in state s is not ready, or "".
func (l link) unready(ref drivers.Ref, r record, s state) string {
	switch {
	case l.fault != nil && (!s.linked || !s.streamed):
		return "not replicating: " + withRemedy(l.fault)
	case s.syncing || s.loading:
		return "full synchronization in progress from " + r.Source
	case !s.linked || r.sourceIn(s) != r.Source:
		return fmt.Sprintf("not replicating from %s: %s", r.Source, dirOf(ref.Dir).logSummary())
	case !s.streamed:
		return "waiting for " + r.Source + " to start streaming"
	case l.lag > ref.Spec.Redis.MaxLag:
		return fmt.Sprintf("replication lag is %s, above redis.max_lag (%s)", l.lag, ref.Spec.Redis.MaxLag)
	}
	return ""
}

// awaitCatchUp waits until a replica streams from its source within redis.max_lag. It returns
// immediately for a server without a source.
func (d *Driver) awaitCatchUp(ctx context.Context, ref drivers.Ref, p resourceDir, r record, c *resp.Conn) (state, error) {
	d.syncs.Delete(p.String()) // the cause may have been fixed
	var l link
	for wait := 5 * time.Millisecond; ; wait = min(wait+wait/4, 200*time.Millisecond) {
		s, err := queryState(ctx, c)
		if r.Source == "" {
			return s, err
		}
		if err == nil {
			var now link
			if now, err = d.checkLink(ctx, ref, p, r, c, s, sourceTimeout); ctx.Err() == nil {
				l = now
			}
		}
		why := l.unready(ref, r, s)
		switch {
		case err == nil && why == "" && l.fault == nil && ctx.Err() == nil:
			return s, nil
		case errors.Is(l.fault, errSyncRestarts) && !s.syncing && !s.loading && !s.linked:
			return s, fmt.Errorf("%w; server log: %s", l.fault, p.logSummary())
		case err != nil && ctx.Err() == nil && resp.Kind(err) != "LOADING":
			return s, fmt.Errorf("%w; server log: %s", err, p.logSummary())
		case l.fault != nil:
			ref.Report(50, withRemedy(l.fault))
		default:
			ref.Report(50, "synchronizing with "+r.Source)
		}
		if err := owned.Sleep(ctx, wait); err != nil {
			slow := drivers.Because(forestall.RepairSlow, "", fmt.Errorf("server log: %s", p.logSummary()))
			return s, fmt.Errorf("the replica has not caught up with %s (%w): %w", r.Source, cmp.Or(l.fault, slow), err)
		}
	}
}
