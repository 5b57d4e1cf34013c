package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/pglogin"
)

// PostgreSQL does not replicate physical slots. Every server therefore has its own copy of each
// slot in postgres.slots, and a standby advances its copy to the position of the primary's.

// keepSlots creates the declared slots on the local server c. On a standby, it also advances
// them, and drops those that are no longer declared.
func (s *server) keepSlots(ctx context.Context, c *pgx.Conn, standby bool) error {
	declared := append([]string{}, s.ref.Spec.Postgres.Slots...) // a nil slice would be NULL in SQL
	if len(declared)+len(s.r.Slots) == 0 {
		return nil
	}
	// A former primary's slot can have an xmin, which would hold back vacuum through
	// hot_standby_feedback. Only a new slot has none.
	_, err := c.Exec(ctx, `SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active AND
		CASE WHEN slot_name = ANY($1::text[]) THEN restart_lsn IS NULL OR wal_status = 'lost' OR $3 AND xmin IS NOT NULL
		ELSE $3 AND slot_name = ANY($2::text[]) END`, declared, s.r.Slots, standby)
	if err == nil && !slices.Equal(s.r.Slots, declared) {
		err = s.change(func(r *record) { r.Slots = declared })
	}
	if err == nil {
		_, err = c.Exec(ctx, `SELECT pg_create_physical_replication_slot(name::name, true) FROM unnest($1::text[]) name
			WHERE name NOT IN (SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'physical')`, declared)
	}
	if err == nil && standby && s.r.Source != "" {
		err = advanceSlots(ctx, s.ref, s.r.Source, c)
	}
	if err != nil {
		return fmt.Errorf("postgres.slots: %w", err)
	}
	return nil
}

// dropAbandonedSlots drops the slots of resources that have left the group. A standby drops its own slot, but
// not if its host is lost. A slot that was never listed is kept, because its standby may be new or released.
func (s *server) dropAbandonedSlots(ctx context.Context, c *pgx.Conn) error {
	var keep []string
	for _, id := range s.ref.Copies {
		keep = append(keep, slotName(id))
	}
	if len(keep) == 0 || slices.Equal(keep, s.r.CopySlots) {
		return nil
	}
	abandoned := slices.DeleteFunc(slices.Clone(s.r.CopySlots), func(name string) bool { return slices.Contains(keep, name) })
	var remaining []string // a slot stays active until its WAL sender times out
	_, err := c.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = ANY($1::text[]) AND NOT active", abandoned)
	if err == nil {
		err = c.QueryRow(ctx, "SELECT array(SELECT slot_name::text FROM pg_replication_slots WHERE slot_name = ANY($1::text[]) ORDER BY 1)", abandoned).Scan(&remaining)
	}
	if err != nil {
		return fmt.Errorf("drop the replication slots of removed standbys: %w", err)
	}
	if keep = append(keep, remaining...); slices.Equal(keep, s.r.CopySlots) {
		return nil
	}
	return s.change(func(r *record) { r.CopySlots = keep })
}

// advanceSlots moves a standby's slots up to those of its source. While the source is
// unreachable, they stay where they are.
func advanceSlots(ctx context.Context, ref drivers.Ref, source string, standby *pgx.Conn) error {
	soon, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	primary, err := connectRemote(soon, ref, source, false)
	if err != nil {
		return nil
	}
	defer pglogin.Close(primary)
	positions, err := physicalSlots(soon, primary)
	if err != nil {
		return nil
	}
	for _, name := range ref.Spec.Postgres.Slots {
		_, failed := standby.Exec(ctx, `SELECT pg_replication_slot_advance(slot_name, target)
			FROM pg_replication_slots, least(nullif($2, '')::pg_lsn, pg_last_wal_replay_lsn()) target
			WHERE slot_name = $1 AND NOT active AND restart_lsn < target`, name, positions[name])
		err = errors.Join(err, failed)
	}
	return err
}

// physicalSlots returns the restart LSN, or "", of each permanent physical slot that does not
// belong to one of Forestall's standbys.
func physicalSlots(ctx context.Context, c *pgx.Conn) (map[string]string, error) {
	return queryMap(ctx, c, `SELECT slot_name, coalesce(restart_lsn::text, '') FROM pg_replication_slots
		WHERE slot_type = 'physical' AND NOT temporary AND NOT starts_with(slot_name, '`+slotPrefix+`')`)
}

// queryMap returns the rows of a query with two text columns.
func queryMap(ctx context.Context, c *pgx.Conn, query string) (map[string]string, error) {
	rows, err := c.Query(ctx, query)
	if err != nil {
		return nil, err
	}
	var key, value string
	all := map[string]string{}
	_, err = pgx.ForEachRow(rows, []any{&key, &value}, func() error { all[key] = value; return nil })
	return all, err
}

// physicalSlotProblem reports a declared slot that the standby lacks. note warns about the slots
// whose consumers could not continue after a switchover.
func physicalSlotProblem(ctx context.Context, ref drivers.Ref, primary, standby *pgx.Conn) (problem, note string, err error) {
	slots, err := physicalSlots(ctx, primary)
	if err != nil || len(slots) == 0 {
		return "", "", err
	}
	copies, err := physicalSlots(ctx, standby)
	if err != nil {
		return "", "", err
	}
	var warnings []string
	for name, position := range slots {
		_, copied := copies[name]
		switch lsn, unused := parseLSN(position); {
		case !slices.Contains(ref.Spec.Postgres.Slots, name):
			warnings = append(warnings, "physical slot "+name+" stays on the former primary; list it in postgres.slots, or drop it")
		case !copied:
			return "it lacks physical slot " + name + "; check its pending changes and its agent's version", "", nil
		case unused == nil:
			if has, err := sourceHasWAL(ctx, ref, lsn); err == nil && !has {
				warnings = append(warnings, "the consumer of physical slot "+name+" needs older WAL than the standby has")
			}
		}
	}
	slices.Sort(warnings)
	return "", strings.Join(warnings, "; "), nil
}
