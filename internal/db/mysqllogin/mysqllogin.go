// Package mysqllogin opens sessions on MySQL and MariaDB servers, for the driver, the probe and
// the telemetry.
//
// A session is one connection and never reconnects. Cancelling a statement closes the connection and
// never sends KILL, with which MariaDB would acknowledge a commit that no standby has.
package mysqllogin

import (
	"context"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"math/big"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"

	"github.com/go-sql-driver/mysql"

	"github.com/forestall/forestall/internal/file/textfile"
	"github.com/forestall/forestall/internal/net/expiry"
)

// User is the name of Forestall's accounts: an administrator on the Unix socket, and a monitoring
// account for TCP.
const User = "forestall"

// TestWrite is the statement of a test commit, which must not be logged. Its argument names the writer.
const TestWrite = "INSERT INTO forestall.probe VALUES (?, 1) ON DUPLICATE KEY UPDATE n = n + 1"

// Error numbers of both products.
const (
	TooManyConnections = 1040
	AccessDenied       = 1045
	UnknownDatabase    = 1049
	NoSuchThread       = 1094
	NoSuchTable        = 1146
	UnknownVariable    = 1193
	LockWaitTimeout    = 1205
	ReadOnlyVariable   = 1238
	ReadOnlyServer     = 1290
)

// Code returns the server's error number in err, or 0.
func Code(err error) uint16 {
	if e, ok := errors.AsType[*mysql.MySQLError](err); ok {
		return e.Number
	}
	return 0
}

// Password reads a group's mysql.password_file.
func Password(file string) (string, error) {
	password, err := textfile.ReadSecret(file)
	if err != nil {
		return "", fmt.Errorf("read mysql.password_file: %w", err)
	}
	if strings.Contains(password, "\n") {
		return "", fmt.Errorf("mysql.password_file %s must contain the password on one line, in UTF-8", file)
	}
	return password, nil
}

// ErrUnverified means that a server offers no TLS, or that Login.CAFile does not verify its certificate.
var ErrUnverified = errors.New("the server has no certificate from this cluster")

// Login describes a connection. One over TCP uses TLS if the server offers it.
type Login struct {
	Address        string // host:port, or the absolute path of a Unix socket
	User, Password string
	// CAFile, if set, makes TLS mandatory over TCP, and verifies the server's certificate and address.
	CAFile string
	// ChallengeOnly uses no TLS, and fails instead of sending the password itself, even encrypted with the server's key.
	ChallengeOnly bool
	// Dial, if set, replaces net.Dialer.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// Conn is a session. It is not safe for concurrent use.
type Conn struct{ conn connection }

type connection interface {
	driver.Conn
	driver.QueryerContext
	driver.SessionResetter
	driver.Validator
}

// ErrNoTLS means that a server has sent its greeting, but offers no TLS. It comes with ErrUnverified.
var ErrNoTLS = mysql.ErrNoTLS

// unusableKey names an RSA key with which encryption fails. Without a key, the library would ask the server for one.
var unusableKey = sync.OnceValue(func() string {
	mysql.RegisterServerPubKey("unusable", &rsa.PublicKey{N: big.NewInt(1), E: 3})
	return "unusable"
})

// Open logs in. The session does not depend on the server's defaults for sql_mode, autocommit and similar variables.
func Open(ctx context.Context, l Login) (*Conn, error) {
	cfg := mysql.NewConfig()
	cfg.User, cfg.Passwd, cfg.Addr, cfg.DialFunc = l.User, l.Password, l.Address, l.Dial
	cfg.Net, cfg.InterpolateParams, cfg.Logger = "unix", true, &mysql.NopLogger{}
	if l.ChallengeOnly {
		cfg.Net, cfg.ServerPubKey = "tcp", unusableKey()
	} else if !strings.HasPrefix(l.Address, "/") {
		cfg.Net, cfg.AllowFallbackToPlaintext = "tcp", true
		cfg.TLS = &tls.Config{InsecureSkipVerify: true, VerifyConnection: expiry.ObserverOf(ctx).Accept}
		if l.CAFile != "" {
			bundle, err := os.ReadFile(l.CAFile)
			if err != nil {
				return nil, fmt.Errorf("%w: %w", ErrUnverified, err)
			}
			cfg.AllowFallbackToPlaintext, cfg.TLS = false, &tls.Config{RootCAs: x509.NewCertPool()} // the library sets ServerName
			cfg.TLS.VerifyConnection = expiry.ObserverOf(ctx).Accept
			cfg.TLS.RootCAs.AppendCertsFromPEM(bundle)
		}
	}
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		return nil, err
	}
	raw, err := connector.Connect(ctx)
	needsKey := l.ChallengeOnly && err != nil && strings.Contains(err.Error(), "crypto/rsa")
	if needsKey || errors.Is(err, ErrNoTLS) || errors.As(err, new(*tls.CertificateVerificationError)) {
		err = fmt.Errorf("%w: %w", ErrUnverified, err)
	}
	if err != nil {
		return nil, fmt.Errorf("log in to %s as %s: %w", l.Address, l.User, err)
	}
	c := &Conn{raw.(connection)}
	// Only MariaDB runs comments that start with M!, and it skips those for MySQL 8.
	if err := c.Exec(ctx, `SET NAMES utf8mb4, sql_mode = '', autocommit = 1, sql_safe_updates = 0, sql_select_limit = 18446744073709551615, wait_timeout = 28800
		/*M! , max_statement_time = 0, tx_read_only = 0 */ /*!80000 , max_execution_time = 0, transaction_read_only = 0 */`); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// Close ends the session.
func (c *Conn) Close() { _ = c.conn.Close() }

// Closed reports whether the connection has failed or was closed.
func (c *Conn) Closed() bool { return !c.conn.IsValid() }

// Usable is like !Closed, but also detects that the server has closed an idle connection.
func (c *Conn) Usable(ctx context.Context) bool { return c.conn.ResetSession(ctx) == nil }

// Row is one row of a result, by lowercase column name. NULL is the empty string.
type Row map[string]string

// Int returns a numeric column, or 0.
func (r Row) Int(column string) int64 {
	n, _ := strconv.ParseInt(r[column], 10, 64)
	return n
}

// On reports whether a column is 1, ON or YES.
func (r Row) On(column string) bool {
	return r[column] == "1" || strings.EqualFold(r[column], "on") || strings.EqualFold(r[column], "yes")
}

// Query runs one statement. Each ? in it is replaced with an argument as a quoted literal.
func (c *Conn) Query(ctx context.Context, statement string, args ...any) ([]Row, error) {
	values := make([]driver.NamedValue, len(args))
	for i, arg := range args {
		value, err := driver.DefaultParameterConverter.ConvertValue(arg)
		if err != nil {
			return nil, err
		}
		values[i] = driver.NamedValue{Ordinal: i + 1, Value: value}
	}
	result, err := c.conn.QueryContext(ctx, statement, values)
	if err != nil {
		return nil, err
	}
	defer result.Close()
	var rows []Row
	columns := result.Columns()
	for cells := make([]driver.Value, len(columns)); len(columns) > 0; {
		if err := result.Next(cells); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, err
		}
		row := make(Row, len(columns))
		for i, name := range columns {
			var text sql.NullString
			if err := text.Scan(cells[i]); err != nil {
				return nil, err
			}
			row[strings.ToLower(name)] = text.String
		}
		rows = append(rows, row)
	}
	return rows, nil
}

// Row is like Query, but returns only the first row, or nil.
func (c *Conn) Row(ctx context.Context, statement string, args ...any) (Row, error) {
	rows, err := c.Query(ctx, statement, args...)
	if len(rows) == 0 {
		return nil, err
	}
	return rows[0], nil
}

// Exec is like Query, but discards the result.
func (c *Conn) Exec(ctx context.Context, statement string, args ...any) error {
	_, err := c.Query(ctx, statement, args...)
	return err
}

// Values runs SHOW VARIABLES or SHOW STATUS, and returns the values by lowercase name.
func (c *Conn) Values(ctx context.Context, statement string) (Row, error) {
	rows, err := c.Query(ctx, statement)
	values := make(Row, len(rows))
	for _, row := range rows {
		values[strings.ToLower(row["variable_name"])] = row["value"]
	}
	return values, err
}

var currentTerms = strings.NewReplacer("master", "source", "slave", "replica")

// Normalized returns r with "master" and "slave" in its names replaced by "source" and "replica".
func (r Row) Normalized() Row {
	if r == nil {
		return nil
	}
	out := make(Row, len(r))
	for name, value := range r {
		out[currentTerms.Replace(name)] = value
	}
	return out
}

// ReplicaStatus returns the normalized result of SHOW REPLICA STATUS, or nil if the server has no source.
func (c *Conn) ReplicaStatus(ctx context.Context) (Row, error) {
	row, err := c.Row(ctx, "SHOW REPLICA STATUS")
	return row.Normalized(), err
}

// Unapplied estimates the bytes of relay log that a replica with this status has not applied.
func Unapplied(status Row) int64 {
	if status["source_log_file"] == status["relay_source_log_file"] {
		return max(0, status.Int("read_source_log_pos")-status.Int("exec_source_log_pos"))
	}
	return max(0, status.Int("relay_log_space")-status.Int("relay_log_pos"))
}
