package postgres

import (
	"context"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
)

// checksumQuery lists a few databases with checksum failures, and the latest reset of any statistics. The row
// of the shared catalogs has no name, and its counter cannot be reset. It counts as the current database.
const checksumQuery = `SELECT ARRAY(SELECT DISTINCT coalesce(datname, current_database())::text FROM pg_stat_database
		WHERE checksum_failures > 0 AND (datname IS NOT NULL OR checksum_last_failure >
			(SELECT coalesce(stats_reset, '-infinity') FROM pg_stat_database WHERE datname = current_database()))
		ORDER BY 1 LIMIT 8),
	(SELECT max(stats_reset) FROM pg_stat_database)`

// queryChecksums returns nil if the server has nothing to report, or if the query fails.
func queryChecksums(ctx context.Context, c *pgx.Conn) *forestall.ChecksumState {
	var (
		names []string
		reset *time.Time
		s     forestall.ChecksumState
	)
	if c.QueryRow(ctx, checksumQuery).Scan(&names, &reset) != nil || len(names) == 0 && reset == nil {
		return nil
	}
	for _, name := range names {
		s.Failed = append(s.Failed, strings.ToValidUTF8(name, "?")) // reports can contain only UTF-8
	}
	if reset != nil {
		s.ResetAt = reset.UTC()
	}
	return &s
}
