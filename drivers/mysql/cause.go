package mysql

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/adoption"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/internal/db/mysqllogin"
	"github.com/forestall/forestall/internal/lazyregexp"
)

// errDiverged means that a standby cannot reach the state of its source through replication. No other
// error leads to a new copy.
var errDiverged = errors.New("the data has diverged, is damaged or cannot catch up")

// errBroken means that replication has stopped with an error that a damaged relay log can cause.
var errBroken = errors.New("replication has failed")

// The error numbers of both products, by what they prove.
var (
	// An account is missing, locked or expired, or lacks a privilege or TLS. MySQL 8.4 reports a missing
	// account as a missing authentication plugin (1524) at random.
	accountErrors = []int64{1044, 1045, 1129, 1130, 1142, 1227, 1524, 1698, 1820, 1862, 3118, 3159, 4151}
	// A row, table, tablespace, partition, column, index, database, account, routine, trigger or event is missing or
	// different, or a table is corrupt.
	conflictErrors = []int64{
		1007, 1008, 1032, 1034, 1049, 1050, 1051, 1054, 1060, 1061, 1062, 1091, 1133, 1141, 1146, 1194, 1304, 1305,
		1359, 1360, 1396, 1451, 1452, 1507, 1517, 1526, 1537, 1539, 1677, 1712, 1808, 1812, 1813, 1814, 1816, 1877, 1932, 13146,
	}
	// The source cannot supply the binary log that the standby needs.
	missingLogErrors = []int64{1236, 13114}
)

func hostFault(err error) error { return drivers.Because(forestall.RepairHost, "", err) }

func misconfigured(err error) error { return drivers.Because(forestall.RepairConfiguration, "", err) }

func isAccountError(err error) bool {
	return slices.Contains(accountErrors, int64(mysqllogin.Code(err)))
}

const accountRemedy = "make mysql.password_file equal on all nodes; if the account was changed on the primary, drop it there, and the agent creates it again"

// sourceFault classifies a failed connection to the source by its error number, which may be 0.
func sourceFault(code int64, err error) error {
	switch {
	case errors.Is(err, mysqllogin.ErrUnverified):
		return drivers.Because(forestall.RepairConfiguration, unverifiedRemedy, err)
	case slices.Contains(accountErrors, code):
		return drivers.Because(forestall.RepairConfiguration, accountRemedy, err)
	case code == mysqllogin.TooManyConnections:
		return drivers.Because(forestall.RepairSource, "raise max_connections in mysql.settings, or reduce the connection pools of the clients", err)
	}
	return drivers.Because(forestall.RepairSource, "", err)
}

// settingProblem matches the replication errors that a setting causes. Some share the numbers of missingLogErrors.
var settingProblem = lazyregexp.New(`max_allowed_packet|same server_|equal \w+ server`)

// whyStopped returns the error for a replication thread that should be running.
func (st status) whyStopped() error {
	applier, receiver := st.replica.Int("last_sql_errno"), st.replica.Int("last_io_errno")
	stopped := errors.New("the receiver thread has failed")
	switch {
	case slices.Contains(conflictErrors, applier):
		return fmt.Errorf("%w: %w", errBroken, errDiverged)
	case applier != 0:
		return errBroken
	case receiver == 0:
		return errors.New("another session has stopped replication")
	case settingProblem.MatchString(st.replica["last_io_error"]):
		return misconfigured(stopped)
	case slices.Contains(missingLogErrors, receiver):
		return errDiverged
	case strings.Contains(st.replica["last_io_error"], "Relay log write failure"):
		return hostFault(errBroken)
	}
	return sourceFault(receiver, stopped)
}

// What the server logs when it cannot start.
var (
	optionProblem = lazyregexp.New(`(?i)\[ERROR\].*(unknown (variable|option)|while setting value|invalid value|page size)`)
	hostProblem   = lazyregexp.New(`(?i)\[ERROR\].*(permission denied|must be writable|access rights|no space left|read-only file system|input/output error|allocate memory|out of memory|already in use|unable to lock|too many open files)`)
	dataProblem   = lazyregexp.New(`(?i)\[ERROR\].*InnoDB.*(corrupt|checksum|missing FILE_CHECKPOINT|no valid checkpoint|is in the future|consists of zero bytes)`)
)

// exitCause classifies an exit during startup by what that run of the server has logged.
func exitCause(log string, err error) error {
	switch {
	case optionProblem.MatchString(log):
		return misconfigured(err)
	case hostProblem.MatchString(log):
		return hostFault(err)
	case dataProblem.MatchString(log):
		return fmt.Errorf("%w: %w", errDiverged, err)
	}
	return err
}

// followLog returns a function that reads the lines that the server has logged since this call, and
// that many bytes before it. Of an adopted server's log_error, it reads only the errors.
func (s *server) followLog(earlier int64) func() []string {
	stderr := followFile(filepath.Join(s.dir.Log(), "stderr"), earlier)
	if s.r.Adopted == nil {
		return stderr
	}
	errorLog := followFile(s.r.Adopted.ErrorLog, earlier)
	return func() []string {
		lines := stderr()
		_ = prereq.AsAccount(s.account, func() error { // an unreadable log proves nothing
			lines = append(lines, slices.DeleteFunc(errorLog(), func(line string) bool { return !strings.Contains(line, "[ERROR]") })...)
			return nil
		})
		return lines
	}
}

func followFile(path string, earlier int64) func() []string {
	var from int64
	if info, err := os.Stat(path); err == nil {
		from = max(0, info.Size()-earlier)
	}
	return func() []string {
		f, _, err := adoption.OpenRegular(path)
		if err != nil {
			return nil
		}
		defer f.Close()
		text, _ := io.ReadAll(io.NewSectionReader(f, from, 1<<20)) // an unreadable log proves nothing
		return strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
	}
}
