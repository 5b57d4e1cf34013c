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
func (s *mysqlState) reportRetention(limit forestall.Bytes, out *sink) {
	if s.standbysErr != nil {
		out.note(seriesRetention, forestall.NotWatched, "cannot read forestall.standby: "+s.standbysErr.Error())
		return
	}
	worst := Sample{Series: seriesRetention, Limit: float64(limit), Unit: "bytes", Role: roleUsage, Cause: forestall.CauseWorkload}
	for _, standby := range s.standbys {
		name, file := standby["resource"], standby["binlog"]
		oldest, later, err := s.binlogsFrom(file, int64(limit))
		if err != nil {
			out.note(seriesRetention+"."+name, forestall.NotWatched, fmt.Sprintf("cannot read the binary log that %s needs: %v", name, err))
			continue
		}
		// The oldest file lowers the limit. As part of the value, it would cause a jump at every rotation.
		switch used, room := float64(later), float64(limit)-float64(oldest.Size()); {
		case later == 0: // the current file is never purged
		case used > room:
			end := "is purged"
			if expiry := time.Duration(s.server.Int("expiry")) * time.Second; expiry > 0 {
				end = "expires at " + oldest.ModTime().Add(expiry).UTC().Format("2006-01-02 15:04 UTC")
			}
			out.note(seriesRetention+"."+name, forestall.NotWatched, fmt.Sprintf("%s needs more than mysql.max_retained_binlog, and a new copy once %s %s", name, file, end))
		case used > worst.Value:
			worst.Value, worst.Limit, worst.Subject = used, room, "binary logs retained for standby "+name
		}
	}
	out.samples = append(out.samples, worst)
	out.note(seriesRetention, forestall.Watched, fmt.Sprintf("limit %s (mysql.max_retained_binlog)", limit))
}

// binlogsFrom returns a binary log and the size of all later ones. It stops counting beyond limit.
func (s *mysqlState) binlogsFrom(file string, limit int64) (oldest os.FileInfo, later int64, err error) {
	first, err := strconv.Atoi(strings.TrimPrefix(filepath.Ext(file), "."))
	if err != nil {
		return nil, 0, fmt.Errorf("%q is not the name of a binary log", file)
	}
	stat := func(n int) (os.FileInfo, error) { return os.Stat(fmt.Sprintf("%s.%06d", s.server["binlog"], n)) }
	for n := first + 1; later <= limit; n++ {
		next, err := stat(n)
		if err != nil {
			break
		}
		later += next.Size()
	}
	oldest, err = stat(first)
	return oldest, later, err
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
