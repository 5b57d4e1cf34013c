package dbstats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
)

const (
	// After each session, a sequence scan pauses for sessionPause times that session's duration.
	// The pause between scans is scanPause times the total duration of the sessions, but at
	// least scanEvery.
	scanEvery    = 30 * time.Second
	scanPause    = 100
	sessionPause = 10
	// Between scans, a reported sequence is reread often enough to get about a hundred readings
	// before it runs out.
	readingsToLimit = 100
	soonestReading  = 2 * time.Second
	retryReading    = 10 * time.Second
	// After maxFailures failed sessions in a row, a database is skipped until the next scan.
	maxFailures = 3
	// spareConnections is how many connection slots the server must have free before the scan
	// opens a session.
	spareConnections = 3
	// A sequence is tracked once it has used notableShare of its range. reportedSequences is how
	// many of the fullest sequences are reported, and how many of those that will run out first.
	notableShare      = 0.01
	reportedSequences = 4

	seriesSequences = "sequences"
)

// sequences scans the sequences of all databases of a primary, one short session at a time.
type sequences struct {
	databases map[string]*databaseSequences // nil before the first scan
	queue     []string                      // the databases that the scan has yet to finish
	next      time.Time                     // of the scan's next session
	spent     time.Duration                 // by the scan so far
	reported  []*sequence

	running chan sequenceResult // nil unless a session is open
	started time.Time
	cancel  context.CancelFunc
}

type databaseSequences struct {
	notable       map[int64]*sequence // by OID
	total, ofScan sequenceCount       // ofScan replaces total when the scan of the database is complete
	cursor        int64               // the last OID that the scan has read
	scanned       bool
	failures      int
	problem       string // why the database is not watched
}

type sequenceCount struct{ readable, denied int }

type sequence struct {
	Sample
	database, source string
	oid              int64
	rate             float64   // per second: the latest, or half of the previous one if that is higher
	at, due          time.Time // due is zero if the next scan is soon enough
}

func (q *sequence) secondsLeft() float64 {
	if q.rate <= 0 || q.Value >= q.Limit {
		return math.Inf(1)
	}
	return (q.Limit - q.Value) / q.rate
}

// reset ends a running session and forgets all readings.
func (s *sequences) reset() {
	if s.running != nil {
		s.cancel()
		<-s.running
	}
	*s = sequences{}
}

// advanceSequences collects the result of a session and starts the next one that is due. It does not wait for either.
func (d *database) advanceSequences(ctx context.Context, now time.Time, server *state) error {
	s := &d.sequences
	if server.Standby { // a lock there would conflict with replay
		s.reset()
		return nil
	}
	select {
	case r := <-s.running:
		s.cancel()
		s.running = nil
		s.apply(r, now)
	default:
	}
	if s.running != nil {
		return nil
	}
	if len(s.queue) == 0 && !now.Before(s.next) {
		rows, _ := d.conn.Query(ctx, databasesQuery) // CollectRows returns the error
		names, err := pgx.CollectRows(rows, pgx.RowTo[string])
		if s.next = now.Add(scanEvery); err != nil {
			return err
		}
		s.beginScan(names, now)
	}
	req, due := s.nextRequest(now)
	if !due {
		return nil
	}
	err := errors.New("the server is close to max_connections")
	if server.Clients+1+spareConnections <= server.Room {
		err = checkObstacle(ctx, d.conn, req.database)
	}
	if s.started = now; err != nil {
		s.apply(sequenceResult{sequenceRequest: req, err: err}, now)
		return nil
	}
	session, cancel := context.WithCancel(context.WithoutCancel(ctx))
	result := make(chan sequenceResult, 1)
	s.running, s.cancel = result, cancel
	go func() { result <- d.readSequences(session, req) }()
	return nil
}

func (s *sequences) beginScan(names []string, now time.Time) {
	known := s.databases
	s.databases, s.queue, s.next, s.spent = make(map[string]*databaseSequences, len(names)), names, now, 0
	for _, name := range names {
		s.databases[name] = cmp.Or(known[name], &databaseSequences{notable: map[int64]*sequence{}})
	}
	s.choose()
}

// nextRequest returns the session that has been due the longest.
func (s *sequences) nextRequest(now time.Time) (req sequenceRequest, due bool) {
	earliest := now.Add(1)
	if len(s.queue) > 0 && s.next.Before(earliest) {
		req, earliest, due = sequenceRequest{database: s.queue[0], after: s.databases[s.queue[0]].cursor}, s.next, true
	}
	for _, q := range s.reported {
		if !q.due.IsZero() && q.due.Before(earliest) {
			req, earliest, due = sequenceRequest{database: q.database, only: []int64{}}, q.due, true
		}
	}
	for _, q := range s.reported {
		if req.only != nil && q.database == req.database {
			req.only, q.due = append(req.only, q.oid), now.Add(retryReading) // a reading replaces it
		}
	}
	return req, due
}

func (s *sequences) apply(r sequenceResult, now time.Time) {
	db, done := s.databases[r.database], true
	switch {
	case errors.Is(r.err, pgx.ErrNoRows):
		delete(s.databases, r.database)
	case r.err != nil:
		done = db.fail(r.err)
	default:
		db.record(r, s.started)
		done = !r.more
	}
	s.choose()
	if r.only != nil {
		s.queue = slices.DeleteFunc(s.queue, func(name string) bool { return s.databases[name] == nil })
		return
	}
	if done {
		s.queue = s.queue[1:]
	}
	s.spent += r.took
	if s.next = now.Add(sessionPause * r.took); len(s.queue) == 0 {
		s.next = now.Add(max(scanEvery, scanPause*s.spent))
	}
}

// fail counts a failed session, and reports whether the database is now given up.
func (db *databaseSequences) fail(err error) bool {
	if db.failures++; db.failures < maxFailures {
		return false
	}
	*db = databaseSequences{notable: map[int64]*sequence{}, failures: db.failures, problem: err.Error()}
	return true
}

// record stores the readings of a session that started at the given time.
func (db *databaseSequences) record(r sequenceResult, at time.Time) {
	db.failures = 0
	present := map[int64]bool{}
	for i := range r.rows {
		row := &r.rows[i]
		if used, limit, source := row.usage(); limit > 0 && used >= notableShare*limit {
			if db.notable[row.OID] == nil || db.notable[row.OID].Subject != sequenceSubject(r.database, row.Name) {
				db.notable[row.OID] = newSequence(r.database, row)
			}
			db.notable[row.OID].observe(used, limit, source, at, r.took)
			present[row.OID] = true
		} else if row.Locked { // it cannot advance either
			present[row.OID] = true
		}
	}
	covered := func(oid int64) bool { return slices.Contains(r.only, oid) }
	if r.only == nil {
		db.count(r)
		covered = func(oid int64) bool { return oid > r.after && (!r.more || oid <= db.cursor) }
	}
	maps.DeleteFunc(db.notable, func(oid int64, _ *sequence) bool { return covered(oid) && !present[oid] })
}

// count adds a session's sequences to the totals of the database's current scan, and advances
// the scan's cursor.
func (db *databaseSequences) count(r sequenceResult) {
	for i := range r.rows {
		switch row := &r.rows[i]; {
		case row.Temporary:
		case row.Readable:
			db.ofScan.readable++
		default:
			db.ofScan.denied++
		}
		db.cursor = r.rows[i].OID
	}
	if !r.more {
		db.total, db.ofScan, db.cursor, db.scanned, db.problem = db.ofScan, sequenceCount{}, 0, true, ""
	}
}

func sequenceSubject(database, name string) string {
	return "sequence " + name + " in database " + database
}

func newSequence(database string, row *sequenceRow) *sequence {
	return &sequence{database: database, oid: row.OID, Sample: counterSample("sequence.", database+"."+row.Name, sequenceSubject(database, row.Name))}
}

// counterSample returns the sample of a sequence or an auto-increment column, without a value.
func counterSample(prefix, name, subject string) Sample {
	series := strings.Map(func(c rune) rune {
		if c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || c == '.' {
			return c
		}
		return '_'
	}, strings.ToLower(strings.ReplaceAll(name, `"`, "")))
	if series != name { // keeps different sequences apart
		series += fmt.Sprintf("_%08x", crc32.ChecksumIEEE([]byte(name)))
	}
	return Sample{Series: prefix + series, Subject: subject, Unit: "count", Role: roleUsage, Cause: forestall.CauseWorkload, Exact: true}
}

func (q *sequence) observe(used, limit float64, source string, at time.Time, took time.Duration) {
	first := q.at.IsZero()
	if !first && at.After(q.at) {
		q.rate = max(q.rate/2, (used-q.Value)/at.Sub(q.at).Seconds())
	}
	q.Value, q.Limit, q.Held, q.source, q.at, q.due = used, limit, false, source, at, time.Time{}
	wait := q.secondsLeft() / readingsToLimit
	if first { // the rate needs a second reading
		wait = 0
	}
	if wait < time.Hour.Seconds() {
		q.due = at.Add(max(soonestReading, sessionPause*took, time.Duration(wait*float64(time.Second))))
	}
}

// choose selects the sequences to report.
func (s *sequences) choose() {
	var all []*sequence
	for _, db := range s.databases {
		all = slices.AppendSeq(all, maps.Values(db.notable))
	}
	s.reported = mostUrgent(all)
}

// mostUrgent returns the fullest sequences and those that will run out first. Sequences that are
// full but no longer used must not displace one that is about to run out. It overwrites all.
func mostUrgent(all []*sequence) []*sequence {
	slices.SortFunc(all, func(a, b *sequence) int {
		return cmp.Or(cmp.Compare(b.Value/b.Limit, a.Value/a.Limit), cmp.Compare(a.Series, b.Series))
	})
	if len(all) > reportedSequences {
		rest := slices.DeleteFunc(all[reportedSequences:], func(q *sequence) bool { return math.IsInf(q.secondsLeft(), 1) })
		slices.SortStableFunc(rest, func(a, b *sequence) int { return cmp.Compare(a.secondsLeft(), b.secondsLeft()) })
		all = all[:reportedSequences+min(len(rest), reportedSequences)]
	}
	return slices.Clone(all)
}

func reportSequences(all []*sequence, out *sink) {
	for _, q := range all {
		out.samples = append(out.samples, q.Sample)
		out.note(q.Series, forestall.Watched, fmt.Sprintf("limit %.0f values (%s)", q.Limit, q.source))
		q.Held = true
	}
}

// report adds the selected sequences, and a summary of what the scan covers.
func (s *sequences) report(role string, out *sink) {
	reportSequences(s.reported, out)
	var sum sequenceCount
	scanned, failed, example := 0, 0, ""
	for name, db := range s.databases {
		sum.readable, sum.denied = sum.readable+db.total.readable, sum.denied+db.total.denied
		if db.scanned {
			scanned++
		} else if db.problem != "" {
			failed, example = failed+1, min(cmp.Or(example, name), name)
		}
	}
	switch {
	case sum.readable > 0:
		out.note(seriesSequences, forestall.Watched, fmt.Sprintf("sequences: %d; databases: %d of %d", sum.readable, scanned, len(s.databases)))
	case sum.denied > 0 || failed > 0:
	case scanned == 0 || scanned < len(s.databases):
		out.note(seriesSequences, forestall.NotWatched, "the databases have not all been scanned yet")
	default:
		out.note(seriesSequences, forestall.NotWatched, "no database has a sequence")
	}
	if sum.denied > 0 {
		out.note(seriesSequences+".denied", forestall.NotWatched, fmt.Sprintf("sequences that cannot be read: %d; run GRANT pg_read_all_data TO %s", sum.denied, role))
	}
	if failed > 0 {
		out.note(seriesSequences+".skipped", forestall.NotWatched, fmt.Sprintf("databases that cannot be scanned: %d; %s: %s", failed, example, s.databases[example].problem))
	}
}
