package dbstats

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/internal/db/pglogin"
)

const (
	// sequenceBatch bounds the locks that one statement holds.
	sequenceBatch = 200
	// Keep sessions short, because DROP DATABASE and CREATE DATABASE wait only 5 s for other
	// sessions to end. A session starts no further statement after sessionBudget, and is closed
	// after sessionTimeout.
	sessionBudget  = 500 * time.Millisecond
	sessionTimeout = 3 * time.Second
)

// sequenceSettings are session settings that override the database's own. Its owner could
// otherwise use them to substitute the functions that the query calls.
var sequenceSettings = map[string]string{
	"statement_timeout": "2s", "lock_timeout": "1ms", "default_transaction_read_only": "on", "search_path": "pg_catalog, pg_temp",
	"jit": "off", "enable_seqscan": "off", "enable_hashjoin": "off", "enable_mergejoin": "off",
	"standard_conforming_strings": "on", "client_encoding": "UTF8",
}

// databasesQuery lists the databases that can have sequences in use. A datconnlimit of -2
// marks an invalid database.
const databasesQuery = `SELECT datname::text FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 ORDER BY oid`

// obstacleQuery returns why no session should be opened in database $1 now, if anything. A session
// that is starting waits for locks on the database and its catalogs, regardless of lock_timeout.
const obstacleQuery = `SELECT CASE
	WHEN NOT has_database_privilege(d.oid, 'CONNECT') THEN format('run GRANT CONNECT ON DATABASE %I TO %I', datname, current_user)
	WHEN datconnlimit >= 0 AND pg_stat_get_db_numbackends(d.oid) + 2 > datconnlimit THEN 'it is close to its connection limit'
	WHEN EXISTS (SELECT FROM pg_locks l WHERE l.locktype = 'object' AND l.classid = 'pg_database'::regclass AND l.objid = d.oid AND l.mode IN ('ShareLock', 'AccessExclusiveLock')
		OR l.locktype = 'relation' AND l.database IN (0, d.oid) AND l.relation < 16384 AND l.mode = 'AccessExclusiveLock') THEN 'it is locked'
	ELSE '' END FROM pg_database d WHERE datname = $1`

// lockedQuery lists the relations on which pg_sequence_last_value would wait.
const lockedQuery = `SELECT coalesce(array_agg(DISTINCT relation::int8), '{}')::text FROM pg_locks
	WHERE locktype = 'relation' AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
	AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')`

// sequencesQuery reads a batch of sequences, in the order of sequenceRow's fields. The narrowest
// column is one that owns the sequence, has its unmodified value as the default, or is a foreign
// key to either. The default is matched in its stored form, because pg_get_expr locks the table.
// The function IDs are those of nextval and of the casts from bigint. OFFSET 0 pins each lookup to
// its index: with stale catalog statistics, the planner otherwise takes quadratic time.
const sequencesQuery = `SELECT s.seqrelid::int8, format('%%I.%%I', n.nspname, c.relname), c.relpersistence = 't', r.locked, r.readable,
	CASE WHEN c.relpersistence <> 't' AND r.readable AND NOT r.locked THEN pg_sequence_last_value(s.seqrelid)::float8 END,
	s.seqstart::float8, s.seqincrement::float8, s.seqmin::float8, s.seqmax::float8, s.seqcycle, coalesce(narrowest.most, 'Infinity'), coalesce(narrowest.name, '')
FROM (SELECT * FROM pg_sequence WHERE %s ORDER BY seqrelid LIMIT %d) s
JOIN pg_class c ON c.oid = s.seqrelid JOIN pg_namespace n ON n.oid = c.relnamespace
CROSS JOIN LATERAL (SELECT s.seqrelid = ANY ($2::oid[]) AS locked, coalesce(has_sequence_privilege(s.seqrelid, 'SELECT, USAGE'), true) AS readable OFFSET 0) r
LEFT JOIN LATERAL (
	WITH filled (relation, number) AS (
		SELECT refobjid, refobjsubid FROM (SELECT * FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = s.seqrelid OFFSET 0) d
		WHERE refclassid = 'pg_class'::regclass AND deptype IN ('a', 'i')
			AND NOT EXISTS (SELECT FROM pg_attrdef WHERE adrelid = refobjid AND adnum = refobjsubid OFFSET 0)
		UNION ALL SELECT adrelid, adnum FROM (SELECT * FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = s.seqrelid OFFSET 0) d,
			LATERAL (SELECT * FROM pg_attrdef WHERE oid = objid OFFSET 0) a
		WHERE classid = 'pg_attrdef'::regclass AND adbin::text !~ 'OPEXPR|:funcid (?!(1574|480|714|1781|1703) )'
	), stored AS (
		SELECT * FROM filled
		UNION ALL SELECT conrelid, conkey[array_position(confkey, number::int2)] FROM filled,
			LATERAL (SELECT * FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = relation AND refobjsubid = number OFFSET 0) d,
			LATERAL (SELECT * FROM pg_constraint WHERE oid = objid OFFSET 0) k
		WHERE classid = 'pg_constraint'::regclass AND contype = 'f' AND confrelid = relation
	)
	SELECT CASE base.type WHEN 'int2'::regtype THEN 32767 WHEN 'int4'::regtype THEN 2147483647
			WHEN 'numeric'::regtype THEN CASE WHEN base.modifier >= 4 THEN 10::float8 ^ least(19, greatest(0, ((base.modifier - 4) >> 16) - ((((base.modifier - 4) & 2047) # 1024) - 1024))) - 1 END END AS most,
		format('%%s column %%s.%%I', format_type(base.type, base.modifier), a.attrelid::regclass, a.attname) AS name
	FROM stored JOIN pg_attribute a ON a.attrelid = relation AND a.attnum = number
	JOIN pg_type t ON t.oid = a.atttypid LEFT JOIN pg_type b ON b.oid = t.typbasetype,
	LATERAL (SELECT coalesce(nullif(b.typbasetype, 0), b.oid, t.oid) AS type, nullif(greatest(a.atttypmod, t.typtypmod, b.typtypmod), -1) AS modifier) base
	ORDER BY 1, 2 LIMIT 1
) narrowest ON true ORDER BY 1`

// sequenceRow is one row of sequencesQuery.
type sequenceRow struct {
	OID                         int64
	Name                        string
	Temporary, Locked, Readable bool
	Last                        *float64 // nil if it has not been used or was not read
	Start, Increment, Min, Max  float64
	Cycle                       bool
	ColumnMax                   float64
	Column                      string
}

// usage returns how many of the sequence's values are used, and what limits them. The limit is
// 0 if it cannot run out.
func (r *sequenceRow) usage() (used, limit float64, source string) {
	if r.Last == nil {
		return 0, 0, ""
	}
	last, first, lowest, highest, source := *r.Last, r.Start, r.Min, r.Max, "its MAXVALUE"
	if r.Increment < 0 {
		last, first, lowest, highest, source = -last, -first, -r.Max, -r.Min, "its MINVALUE"
	}
	switch {
	case r.ColumnMax < highest:
		highest, source = r.ColumnMax, r.Column
	case r.Cycle:
		return 0, 0, ""
	}
	if last < first || first > highest { // restarted before its start, for example to use the negative values
		first = min(last, highest, max(lowest, -r.ColumnMax))
	}
	if last+math.Abs(r.Increment) > highest {
		last = highest
	}
	return last - first + 1, highest - first + 1, source
}

// sequenceRequest selects the sequences of one session: those listed, or else all after an OID.
type sequenceRequest struct {
	database string
	only     []int64
	after    int64
}

// sequenceResult is the outcome of a sequenceRequest.
type sequenceResult struct {
	sequenceRequest
	rows []sequenceRow
	more bool // the session ended before the last sequence
	took time.Duration
	err  error
}

// checkObstacle returns an error if a session in the database would wait, be rejected, or take
// the place of a client. It returns pgx.ErrNoRows if the database was dropped.
func checkObstacle(ctx context.Context, conn *pgx.Conn, database string) error {
	var obstacle string
	if err := conn.QueryRow(ctx, obstacleQuery, database).Scan(&obstacle); err != nil || obstacle == "" {
		return err
	}
	return errors.New(obstacle)
}

// readSequences opens a short session in the requested database.
func (d *database) readSequences(ctx context.Context, req sequenceRequest) (r sequenceResult) {
	began := time.Now()
	defer func() { r.sequenceRequest, r.took = req, time.Since(began) }()
	ctx, cancel := context.WithTimeout(ctx, sessionTimeout)
	defer cancel()
	login := d.login
	login.Database = req.database
	conn, err := d.opener.Open(ctx, login, d.address, "forestall-sequences", sequenceSettings)
	if err != nil {
		return sequenceResult{err: err}
	}
	defer pglogin.Close(conn)
	var locked string
	if err := conn.QueryRow(ctx, lockedQuery).Scan(&locked); err != nil {
		return sequenceResult{err: err}
	}
	filter, argument := "seqrelid > $1::oid", any(req.after)
	if req.only != nil {
		filter, argument = "seqrelid = ANY ($1::oid[])", req.only
	}
	for {
		rows, _ := conn.Query(ctx, fmt.Sprintf(sequencesQuery, filter, sequenceBatch), argument, locked) // CollectRows returns the error
		batch, err := pgx.CollectRows(rows, pgx.RowToStructByPos[sequenceRow])
		if err != nil {
			return sequenceResult{err: err}
		}
		r.rows, r.more = append(r.rows, batch...), len(batch) == sequenceBatch
		if !r.more || time.Since(began) > sessionBudget {
			return r
		}
		argument = batch[len(batch)-1].OID
	}
}
