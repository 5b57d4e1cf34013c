// Package mysql probes a MySQL or MariaDB server. It logs in on a new connection, runs
// one query and reads the first column of the first row.
package mysql

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/go-sql-driver/mysql"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/probes"
	"github.com/forestall/forestall/probes/internal/session"
)

// refused holds the error codes with which a working server rejects the probe's
// account or host. They indicate a configuration problem, not a failed server.
var refused = map[uint16]bool{
	1044: true, 1045: true, 1698: true, // access denied
	1142: true, 1143: true, 1227: true, 1370: true, // missing privilege
	1129: true, 1130: true, // host blocked or not allowed
	1203: true, 1226: true, // per-account limit reached
	1251: true, 1524: true, // authentication plugin not available
	1820: true, 1862: true, // password expired
	3118: true, 3955: true, 4150: true, 4151: true, // account locked (MySQL, MariaDB)
	3159: true, // TLS required
}

// busy holds the error codes of an overloaded server.
var busy = map[uint16]bool{
	1040: true, 1041: true, 1135: true, // out of connections, memory or threads
	1205: true, 1213: true, // lock timeout, deadlock
	1317: true, 1969: true, 3024: true, // query interrupted or timed out
}

// rejected reports whether err means that the probe could not log in or lacks a privilege.
func rejected(err error) bool {
	if e, ok := errors.AsType[*mysql.MySQLError](err); ok {
		return refused[e.Number]
	}
	return errors.Is(err, mysql.ErrUnknownPlugin) || errors.Is(err, mysql.ErrCleartextPassword) || errors.Is(err, mysql.ErrOldPassword)
}

var sessions session.Watch

// noThread is the error code of a server that cannot start a thread for a session.
const noThread = 1135

// Probe implements the mysql probe type. The options set the account and the query,
// which defaults to SELECT 1. A rejected login is inconclusive.
func Probe(ctx context.Context, t probes.Target) probes.Result {
	if t.Spec.Name == forestall.DefaultProbeName && t.Group.MySQL != nil {
		return sessions.Refine(ctx, t.Address, probes.Run(ctx, t, probeManaged))
	}
	return probes.Run(ctx, t, work)
}

func work(ctx context.Context, t probes.Target) (a probes.Answer, err error) {
	password, err := probes.Secret(t, "password_file")
	if err != nil {
		return a, err
	}
	c := mysql.NewConfig()
	c.User, c.Passwd, c.DBName, c.Net, c.Addr = t.Spec.Options["user"], password, t.Spec.Options["database"], "tcp", t.Endpoint()
	c.Logger = discardLogger{}
	c.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		return probes.Dial(ctx, network, address)
	}
	if c.TLS, err = probes.TLS(t, t.Spec.Options["tls"], &a.Ends); err != nil {
		return a, err
	}
	connector, err := mysql.NewConnector(c)
	if err != nil {
		return a, probes.Unclear(err)
	}
	value, err := runQuery(ctx, connector, cmp.Or(t.Spec.Options["query"], "SELECT 1"))
	a.Reason, a.Value = "query returned: "+probes.Quote(value), probes.Values(map[string]string{"result": value})
	return a, classify(err)
}

// classify marks the errors that are no proof of a failure.
func classify(err error) error {
	switch e, responded := errors.AsType[*mysql.MySQLError](err); {
	case rejected(err):
		return probes.Unclear(err)
	case responded && e.Number == noThread:
		return probes.Failed(forestall.ProbeNoSession, err)
	case responded && busy[e.Number]:
		return probes.Busy(err)
	case errors.Is(err, mysql.ErrInvalidConn), errors.Is(err, driver.ErrBadConn): // the connection was closed
		return probes.Failed(forestall.ProbeNoResponse, err)
	}
	return err
}

// runQuery connects and runs query. It uses the driver directly, because the pool of
// database/sql would reconnect after a failure.
func runQuery(ctx context.Context, connector driver.Connector, query string) (string, error) {
	c, err := connector.Connect(ctx)
	if err != nil {
		return "", fmt.Errorf("log in: %w", err)
	}
	defer c.Close()
	rows, err := c.(driver.QueryerContext).QueryContext(ctx, query, nil)
	if err != nil {
		return "", err
	}
	defer rows.Close()
	row := make([]driver.Value, len(rows.Columns()))
	if len(row) == 0 {
		return "", nil // such as an INSERT
	}
	if err := rows.Next(row); errors.Is(err, io.EOF) {
		return "", errors.New("the query returned no rows")
	} else if err != nil {
		return "", err
	}
	var text sql.NullString
	if err := text.Scan(row[0]); err != nil {
		return "", err
	}
	return text.String, nil
}

// discardLogger discards the driver's log messages, which repeat the errors that it returns.
type discardLogger struct{}

func (discardLogger) Print(...any) {}
