package dbstats

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/db/mysqllogin"
)

const (
	seriesApplyTime = "lag.apply_time"
	seriesRetention = "binlog.retention"
	// rotationGrace is how long forestall.standby may name a closed file for a standby that keeps up.
	rotationGrace = time.Minute
)

// reportDisks adds each of the server's file systems once. The collector reports that of dir.
func (s *mysqlState) reportDisks(dir string, out *sink) {
	seen := fileSystems{}
	seen.add(dir)
	binlogs, _ := filepath.Split(s.server["binlog"])
	relayLogs, _ := filepath.Split(s.server["relay_log"])
	for _, d := range []struct{ series, dir string }{{"disk.data_used", s.server["datadir"]}, {"disk.binlog_used", binlogs}, {"disk.relay_log_used", relayLogs}} {
		if !filepath.IsAbs(d.dir) { // unknown, or in the data directory
			continue
		}
		if used, free, err := space(d.dir); err != nil {
			out.note(d.series, forestall.NotWatched, fmt.Sprintf("cannot read %s: %v", d.dir, err))
		} else if seen.add(d.dir) {
			out.withCause(forestall.CauseHost).add(d.series, used, used+free, "bytes", roleUsage)
			out.note(d.series, forestall.Watched, fmt.Sprintf("limit %s (file system of %s)", forestall.Bytes(used+free), d.dir))
		}
	}
}

// reportRetention adds how close a standby is to losing binary logs that it needs. That endangers
// the group's protection and not the primary's host, so the cause must not trigger a move. A standby
// beyond the limit is left out, because its permanent score would hide the primary's other risks.
func (s *mysqlState) reportRetention(limit forestall.Bytes, now time.Time, out *sink) {
	if s.standbysErr != nil {
		out.note(seriesRetention, forestall.NotWatched, "cannot read forestall.standby: "+s.standbysErr.Error())
		return
	}
	worst := Sample{Series: seriesRetention, Limit: float64(limit), Unit: "bytes", Role: roleUsage, Cause: forestall.CauseWorkload}
	for _, standby := range s.standbys {
		name, file := standby["resource"], standby["binlog"]
		switch share, err := s.retentionUsed(file, limit, now); {
		case err != nil:
			out.note(seriesRetention+"."+name, forestall.NotWatched, fmt.Sprintf("cannot read the binary log that %s needs: %v", name, err))
		case share > 1:
			out.note(seriesRetention+"."+name, forestall.NotWatched, fmt.Sprintf("%s needs more than mysql.max_retained_binlog, and a new copy once %s is purged", name, file))
		case share*worst.Limit > worst.Value:
			worst.Value, worst.Subject = share*worst.Limit, "expiring binary logs for standby "+name
		}
	}
	out.samples = append(out.samples, worst)
	out.note(seriesRetention, forestall.Watched, fmt.Sprintf("limit %s (mysql.max_retained_binlog), once the files have expired", limit))
}

// retentionUsed returns a share that exceeds 1 when a binary log can be purged: it has expired,
// and the files from there on exceed the limit. While the server's expiry is off, only the size counts.
func (s *mysqlState) retentionUsed(file string, limit forestall.Bytes, now time.Time) (float64, error) {
	first, err := strconv.Atoi(strings.TrimPrefix(filepath.Ext(file), "."))
	if err != nil {
		return 0, fmt.Errorf("%q is not the name of a binary log", file)
	}
	stat := func(n int) (os.FileInfo, error) { return os.Stat(fmt.Sprintf("%s.%06d", s.server["binlog"], n)) }
	oldest, err := stat(first)
	if err != nil {
		return 0, err
	}
	age, size := now.Sub(oldest.ModTime()), oldest.Size()
	if _, err := stat(first + 1); err != nil || age < rotationGrace { // the current file is never purged
		return 0, nil
	}
	for n := first + 1; size <= int64(limit); n++ {
		next, err := stat(n)
		if err != nil {
			break
		}
		size += next.Size()
	}
	share := float64(size) / float64(limit)
	if expiry := s.server.Int("expiry"); expiry > 0 {
		share = min(share, age.Seconds()/float64(expiry))
	}
	return share, nil
}

// applier estimates how long a standby needs to apply its relay log, which a promotion waits for.
type applier struct {
	file     string
	position int64
	since    time.Time // when the position last changed, or nothing was left to apply
	busy     bool      // the previous sample had a backlog
	speed    float64   // bytes per second while it has a backlog; 0 if unknown
}

// observe returns the time for the backlog at the recent speed, plus the time without progress, in seconds.
func (a *applier) observe(file string, position, backlog int64, now time.Time) float64 {
	if a.busy && backlog > 0 && file == a.file && position > a.position && now.After(a.since) {
		speed := float64(position-a.position) / now.Sub(a.since).Seconds()
		a.speed = 0.7*cmp.Or(a.speed, speed) + 0.3*speed
	}
	if !a.busy || backlog == 0 || file != a.file || position != a.position {
		a.file, a.position, a.since, a.busy = file, position, now, backlog > 0
	}
	seconds := max(0, now.Sub(a.since).Seconds())
	if a.speed > 0 {
		seconds += float64(backlog) / a.speed
	}
	return seconds
}

func (a *applier) report(status mysqllogin.Row, maxLag forestall.Bytes, now time.Time, out *sink) {
	backlog := mysqllogin.Unapplied(status)
	out.add("lag.bytes", float64(backlog), float64(maxLag), "bytes", roleUsage)
	out.note("lag.bytes", forestall.Watched, fmt.Sprintf("limit %s (mysql.max_lag)", maxLag))
	out.add(seriesApplyTime, a.observe(status["relay_source_log_file"], status.Int("exec_source_log_pos"), backlog, now), 0, "seconds", "")
	out.note(seriesApplyTime, forestall.Watched, "estimated time to apply the relay log, which a promotion waits for")
}
