package postgres

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/pglogin"
)

// anyOf is the value of synchronous_standby_names by which a writer waits for
// any K of the members; empty, for nobody.
func anyOf(s forestall.SyncSet) string {
	if s.K == 0 {
		return ""
	}
	return fmt.Sprintf("ANY %d (%s)", s.K, quoted(s.Members))
}

// nobody comes first in a list by priority, so that everybody has another
// priority than in any list of anyOf. No resource can be called so.
const nobody = "+"

// firstOf waits for the first K of the members that are connected: as many as
// anyOf. Each standby's priority shows that its sender knows this list.
func firstOf(s forestall.SyncSet) string {
	return fmt.Sprintf("FIRST %d (%s)", s.K, quoted(append([]forestall.ResourceID{nobody}, s.Members...)))
}

func quoted(ids []forestall.ResourceID) string {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = `"` + string(id) + `"`
	}
	return strings.Join(names, ", ")
}

// parseAnyOf is the reverse of anyOf, and refuses all else.
func parseAnyOf(names string) (forestall.SyncSet, bool) {
	var s forestall.SyncSet
	if names == "" {
		return s, true
	}
	rest, ok := strings.CutPrefix(names, "ANY ")
	number, list, opened := strings.Cut(rest, " (")
	list, closed := strings.CutSuffix(list, ")")
	k, err := strconv.Atoi(number)
	if !ok || !opened || !closed || err != nil {
		return s, false
	}
	s.K = k
	for word := range strings.SplitSeq(list, ", ") {
		if len(word) < 3 {
			return s, false
		}
		s.Members = append(s.Members, forestall.ResourceID(word[1:len(word)-1]))
	}
	return s, k > 0 && anyOf(s) == names
}

// waiting says what a writer with these settings waits for, nil where they are
// not of our making, and what does not wait so.
func waiting(names, commit string, weaker []string) (*forestall.SyncSet, []string) {
	s, ours := parseAnyOf(names)
	if !ours {
		return nil, append([]string{fmt.Sprintf("synchronous_standby_names = %s was set outside Forestall", names)}, weaker...)
	}
	if s.K == 0 {
		return &s, nil
	}
	if commit != "on" && commit != "remote_apply" {
		weaker = append([]string{"the server has synchronous_commit=" + commit}, weaker...)
	}
	return &s, weaker
}

// synchrony checks and orders what is asked for.
func synchrony(ref drivers.Ref, want forestall.SyncSet) (forestall.SyncSet, error) {
	s := forestall.SyncSet{K: want.K, Members: slices.Compact(slices.Sorted(slices.Values(want.Members)))}
	switch {
	case s.K < 0 || s.K > len(s.Members) || s.K == 0 && len(s.Members) > 0:
		return s, fmt.Errorf("cannot require %d synchronous standbys from a set of %d: %w", want.K, len(s.Members), forestall.ErrInvalid)
	case slices.Contains(s.Members, ref.Resource):
		return s, fmt.Errorf("%s cannot be its own synchronous standby: %w", ref.Resource, forestall.ErrInvalid)
	case strings.ContainsAny(quoted(s.Members), "\n\x00'\\") || strings.Count(quoted(s.Members), `"`) != 2*len(s.Members):
		return s, fmt.Errorf("the synchronous standby set %s contains an invalid resource ID: %w", s, forestall.ErrInvalid)
	}
	return s, nil
}

// Synchronize implements drivers.Synchronizer. It sets the synchronous standbys and
// returns once every later commit is known to wait for them. It is idempotent. If it
// is interrupted, commits wait for the old set, the new set or more. A standby or a
// stopped server applies the set from its first commit as a primary.
//
// The caller must remove a standby from the promotable set before this call drops it,
// and may add one only after this call has returned (safety rule 3).
func (d *Driver) Synchronize(ctx context.Context, ref drivers.Ref, want forestall.SyncSet) (drivers.Result, error) {
	r, err := admit(&ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("set the synchronous standbys of", err)
	}
	res := drivers.Result{Address: r.Address(ref.Host)}
	began := time.Now()
	if want, err = synchrony(ref, want); err == nil {
		res.Message, err = d.settle(ctx, ref, placeOf(ref), &r, want)
	}
	if err == nil {
		res.Message = fmt.Sprintf("commits wait for %s (%s, took %v)", want, res.Message, time.Since(began).Round(time.Millisecond))
		if s, bad := look(ctx, ref, placeOf(ref), r.Port); bad == nil { // one that does not run has no position
			res.Position = s.data.Replayed
		}
	}
	return res, ref.Wrap("set the synchronous standbys of", err)
}

func (d *Driver) settle(ctx context.Context, ref drivers.Ref, p place, r *record, want forestall.SyncSet) (string, error) {
	a, err := accountOf(ref.Spec.Postgres)
	if err != nil {
		return "", err
	}
	if names := r.handover(ref.Spec.Postgres); names != "" && want.K == 0 {
		return "keeping the adopted synchronous_standby_names " + names, nil
	}
	if err := r.change(p, func(r *record) { r.SyncHandover = "" }); err != nil {
		return "", err
	}
	was, settled := r.Sync, r.Settled
	if _, runs := p.server(); !runs {
		return "effective at the next start", r.change(p, func(r *record) { r.Sync, r.Settled = want, false })
	}
	if settled && anyOf(was) == anyOf(want) {
		return "unchanged", d.seen(ctx, ref, p, r.Port, anyOf(want), prioritiesOf(want, false))
	}
	if err := r.change(p, func(r *record) { r.Sync, r.Settled = want, false }); err != nil {
		return "", err
	}
	// A sender lets commits go by the list that it knows itself. Who is in it can
	// be seen of each sender, K cannot: so a higher K goes by a list in which each
	// has another priority.
	if want.K > 1 && (!settled || was.K < want.K) {
		if err := d.put(ctx, ref, p, *r, a, mode{between: firstOf(want)}, firstOf(want), prioritiesOf(want, true)); err != nil {
			return "", err
		}
	}
	if err := d.put(ctx, ref, p, *r, a, mode{}, anyOf(want), prioritiesOf(want, false)); err != nil {
		return "", err
	}
	// Whether commits wait at all is in shared memory, written by the checkpointer
	// when it reads the configuration again; not while it writes a checkpoint. One
	// that was asked for afterwards begins after that.
	if want.K > 0 && (!settled || was.K == 0) {
		if err := d.statement(ctx, ref, p, r.Port, "CHECKPOINT"); err != nil {
			return "", fmt.Errorf("run a checkpoint to apply synchronous_standby_names: %w", err)
		}
	}
	return "confirmed by all WAL senders", r.change(p, func(r *record) { r.Settled = true })
}

// put has the server read a list, and waits until each sender has.
func (d *Driver) put(ctx context.Context, ref drivers.Ref, p place, r record, a owned.Account, m mode, names string, priorities map[string]int) error {
	if err := d.configure(ref, p, r, a, m); err != nil {
		return err
	}
	if err := reload(p); err != nil {
		return err
	}
	return d.seen(ctx, ref, p, r.Port, names, priorities)
}

// prioritiesOf is what pg_stat_replication shows of each member's sender.
func prioritiesOf(s forestall.SyncSet, byRank bool) map[string]int {
	out := map[string]int{}
	for i, m := range s.Members {
		out[strings.ToLower(string(m))] = 1
		if byRank {
			out[strings.ToLower(string(m))] = i + 2 // after nobody
		}
	}
	return out
}

// seen waits until a new session has the list, and each sender that has a
// standby's word for its disk the priority that the list gives it.
func (d *Driver) seen(ctx context.Context, ref drivers.Ref, p place, port int, names string, priorities map[string]int) error {
	for {
		is, other, err := d.sendersKnow(ctx, ref, p, port, priorities)
		if err != nil {
			return err
		}
		if is == names && other == "" {
			return nil
		}
		ref.Report(50, fmt.Sprintf("waiting for a reload: synchronous_standby_names is %q, want %q (pending WAL sender: %q)", is, names, other))
		if err := owned.Sleep(ctx, 5*time.Millisecond); err != nil {
			return fmt.Errorf("the reload did not complete: synchronous_standby_names is %q, want %q (pending WAL sender: %q; server log: %v): %w", is, names, other, p.lastWords(), err)
		}
	}
}

// sendersKnow gives the list of a new session, and a standby whose sender has
// another priority than it gives. The senders of a standby are skipped: their priority
// is always 0, and they read the list again when they restart streaming after a promotion.
func (d *Driver) sendersKnow(ctx context.Context, ref drivers.Ref, p place, port int, priorities map[string]int) (names, other string, err error) {
	ctx, cancel := context.WithTimeout(ctx, askFor)
	defer cancel()
	c, err := here(ctx, ref, p, port)
	if err != nil {
		return "", "", err
	}
	defer pglogin.Close(c)
	rows, err := c.Query(ctx, "SELECT current_setting('synchronous_standby_names'), coalesce(application_name, ''), coalesce(sync_priority, 0) FROM (SELECT) one LEFT JOIN pg_stat_replication ON flush_lsn IS NOT NULL AND NOT pg_is_in_recovery()")
	if err != nil {
		return "", "", err
	}
	defer rows.Close()
	for rows.Next() {
		var who string
		var priority int
		if err := rows.Scan(&names, &who, &priority); err != nil {
			return "", "", err
		}
		if who != "" && priority != priorities[strings.ToLower(who)] {
			other = who
		}
	}
	return names, other, rows.Err()
}

// statement runs one on a fresh connection, for as long as ctx lets it.
func (d *Driver) statement(ctx context.Context, ref drivers.Ref, p place, port int, sql string) error {
	c, err := here(ctx, ref, p, port)
	if err != nil {
		return err
	}
	defer pglogin.Close(c)
	_, err = c.Exec(ctx, sql)
	return err
}
