// Package pglogin opens PostgreSQL connections for the driver, probes and telemetry.
// The password comes from a file or a command and never appears in an error.
// PGPASSWORD, PGOPTIONS and ~/.pgpass are ignored. The package does not pool
// connections.
package pglogin

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/singleflight"

	"github.com/forestall/forestall/internal/file/textfile"
	"github.com/forestall/forestall/internal/host/command"
	"github.com/forestall/forestall/internal/net/expiry"
)

// Login specifies the role, the database and the source of the password.
type Login struct {
	User, Database  string
	SSLMode         string // libpq's sslmode
	PasswordFile    string
	PasswordCommand []string      // prints the password; program and arguments, run without a shell
	Timeout         time.Duration // connect timeout per address, in whole seconds; default 5s
	CAFile          string        // CAs for sslmode verify-ca and verify-full; default: those of libpq
	External        bool          // Forestall may not manage the server's access rules
}

// Repeated, as the first argument of a query, makes the session keep its plan. Planning the statistics views costs more than reading them.
// A replication connection rejects it.
const Repeated = pgx.QueryExecModeCacheStatement

// ErrSecret means that the password could not be read, so no connection was attempted.
var ErrSecret = errors.New("the password is unavailable")

// ErrUnverified means that a server has not proved its identity, so it did not get the password.
var ErrUnverified = errors.New("the password was withheld")

// passwordCacheTTL is how long the output of a password command is cached. Probes connect every
// second, which would overload a secret store. A password file is read every time.
const passwordCacheTTL = time.Minute

// Opener opens connections and caches the output of password commands. The zero value
// is ready to use and safe for concurrent use.
type Opener struct {
	mu        sync.Mutex // guards passwords
	passwords map[string]secret
	running   singleflight.Group
}

type secret struct {
	word string
	at   time.Time
}

// Open connects to address (host:port) with the given application name and session
// settings. The connection uses the simple query protocol, so it prepares only the
// statements that are marked as [Repeated].
func (o *Opener) Open(ctx context.Context, l Login, address, name string, settings map[string]string) (*pgx.Conn, error) {
	host, text, err := net.SplitHostPort(address)
	if err != nil {
		return nil, fmt.Errorf("address %q: %w", address, err)
	}
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return nil, fmt.Errorf("address %q: %w", address, err)
	}
	cfg, err := l.Config(name)
	if err != nil {
		return nil, err
	}
	for k, v := range settings {
		cfg.RuntimeParams[k] = v
	}
	cfg.Host, cfg.Port = host, uint16(port)
	if cfg.TLSConfig != nil {
		cfg.TLSConfig.ServerName, cfg.TLSConfig.VerifyConnection = host, expiry.ObserverOf(ctx).Accept // it runs after the checks of sslmode
	}
	if cfg.Password, err = o.Password(ctx, l); err != nil {
		return nil, err
	}
	c, err := Connect(ctx, cfg, address)
	if Refused(err) {
		o.forget(l)
	}
	if isUnverified(err) {
		err = fmt.Errorf("%w: %w", ErrUnverified, err)
	}
	return c, err
}

// isUnverified reports whether pgx has ended a login to protect the password. Two of its errors have no type.
func isUnverified(err error) bool {
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return untrusted || err != nil && (strings.Contains(err.Error(), "require_auth check failed") || strings.Contains(err.Error(), "server refused TLS"))
}

// Config returns a connection configuration for the application name. The caller sets
// the host, port and password.
func (l Login) Config(name string) (*pgx.ConnConfig, error) {
	roots := ""
	if l.CAFile != "" {
		roots = "sslrootcert=" + quoted(l.CAFile) + " "
	}
	cfg, err := pgx.ParseConfig(roots + fmt.Sprintf("host=localhost port=1 user=%s dbname=%s sslmode=%s passfile=/dev/null connect_timeout=%d target_session_attrs=any",
		quoted(l.User), quoted(l.Database), quoted(l.SSLMode), cmp.Or(l.Timeout, 5*time.Second)/time.Second))
	if err != nil {
		return nil, fmt.Errorf("connection settings: %w", err)
	}
	cfg.Password, cfg.RequireAuth = "", l.methods()
	cfg.RuntimeParams = map[string]string{
		"application_name": name,
		// pgx requires it for simple queries. The default is the encoding of the database.
		"client_encoding": "UTF8",
		// An operator's write freeze must not fail a probe or a promotion.
		"default_transaction_read_only": "off",
	}
	cfg.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol // one round trip, and no prepared statements to invalidate
	if l.SSLMode == "prefer" {
		cfg.TLSConfig, cfg.Fallbacks, cfg.DialFunc = nil, nil, preferTLS(cfg.DialFunc)
	} else if cfg.TLSConfig != nil {
		cfg.DialFunc = noticeRejection(cfg.DialFunc)
	}
	return cfg, nil
}

// methods returns libpq's require_auth. SCRAM never reveals the password. A server outside the group may need another
// method, but gets the password itself only if the spec requires TLS.
func (l Login) methods() string {
	switch {
	case !l.External:
		return "scram-sha-256,none"
	case l.SSLMode == "require" || strings.HasPrefix(l.SSLMode, "verify"):
		return ""
	}
	return "!password"
}

// preferTLS requests TLS, and continues on the same connection without it if the server
// declines (PostgreSQL 15, 55.2.10). pgx would reconnect instead, and the server would fork
// another backend. That is too expensive for a probe that runs every second.
func preferTLS(dial pgconn.DialFunc) pgconn.DialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		stop := context.AfterFunc(ctx, func() { c.SetDeadline(time.Now()) })
		defer stop()
		answer := make([]byte, 1)
		if _, err = c.Write([]byte{0, 0, 0, 8, 4, 210, 22, 47}); err == nil { // SSLRequest
			_, err = io.ReadFull(c, answer)
		}
		switch {
		case err == nil && answer[0] == 'S':
			return tls.Client(watched(ctx, c), &tls.Config{InsecureSkipVerify: true, VerifyConnection: expiry.ObserverOf(ctx).Accept}), nil // sslmode=prefer does not verify the server
		case err == nil && answer[0] == 'N':
			return c, nil
		case err == nil:
			err = fmt.Errorf("unexpected response %q; check that this is a PostgreSQL server", answer)
		}
		return nil, errors.Join(fmt.Errorf("negotiate TLS: %w", err), c.Close())
	}
}

// Close closes a connection, waiting at most 100 ms.
func Close(c *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	c.Close(ctx)
}

// Code returns the SQLSTATE in err, or "" if err did not come from the server.
func Code(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	return ""
}

// Refused reports whether err is an authentication failure (SQLSTATE class 28), or a login without
// the privilege CONNECT. Such an error does not indicate that the server is unhealthy.
func Refused(err error) bool {
	const insufficientPrivilege = "42501" // at a login, the privilege is CONNECT
	_, atLogin := errors.AsType[*pgconn.ConnectError](err)
	return strings.HasPrefix(Code(err), "28") || atLogin && Code(err) == insufficientPrivilege
}

func quoted(s string) string {
	return "'" + strings.NewReplacer(`\`, `\\`, "'", `\'`).Replace(s) + "'"
}

// Password returns the login's password. Errors wrap ErrSecret and never contain the
// password.
func (o *Opener) Password(ctx context.Context, l Login) (string, error) {
	switch {
	case l.PasswordFile != "":
		b, err := textfile.ReadBytes(l.PasswordFile)
		if err != nil {
			return "", fmt.Errorf("%w: read password_file for role %s: %w", ErrSecret, l.User, err)
		}
		return oneLine(l, b)
	case len(l.PasswordCommand) > 0:
		return o.commandPassword(ctx, l)
	}
	return "", fmt.Errorf("%w: set password_file or password_command for role %s", ErrSecret, l.User)
}

func key(l Login) string { return strings.Join(append([]string{l.User}, l.PasswordCommand...), "\x00") }

// commandTimeout limits a password command. It is independent of the caller's
// deadline, so that a later call can use the output of a slow command.
const commandTimeout = 30 * time.Second

// commandPassword returns the cached output of the password command. An expired password stays in
// use while the command runs again in the background, or if it fails.
func (o *Opener) commandPassword(ctx context.Context, l Login) (string, error) {
	o.mu.Lock()
	cached := o.passwords[key(l)]
	expired := time.Since(cached.at) >= passwordCacheTTL
	if cached.word != "" && expired {
		o.passwords[key(l)] = secret{cached.word, time.Now()} // one refresh per period
	}
	o.mu.Unlock()
	if !expired {
		return cached.word, nil
	}
	done := o.running.DoChan(key(l), func() (any, error) { return o.runCommand(context.WithoutCancel(ctx), l) })
	if cached.word != "" {
		return cached.word, nil
	}
	select {
	case res := <-done:
		word, _ := res.Val.(string)
		return word, res.Err
	case <-ctx.Done():
		return "", fmt.Errorf("%w: password_command for role %s is still running", ErrSecret, l.User)
	}
}

func (o *Opener) runCommand(ctx context.Context, l Login) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	cmd := command.FromSpec(ctx, l.PasswordCommand)
	cmd.WaitDelay = time.Second
	out, err := cmd.Output() // the output may be the secret, so no error quotes it
	if err != nil {
		return "", fmt.Errorf("%w: password_command for role %s failed: %w", ErrSecret, l.User, cmp.Or(ctx.Err(), err))
	}
	word, err := oneLine(l, out)
	if err != nil {
		return "", err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.passwords == nil {
		o.passwords = map[string]secret{}
	}
	o.passwords[key(l)] = secret{word, time.Now()}
	return word, nil
}

// forget drops a cached password after the server has rejected it.
func (o *Opener) forget(l Login) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.passwords, key(l))
}

func oneLine(l Login, out []byte) (string, error) {
	word := strings.TrimRight(string(bytes.TrimSuffix(out, []byte("\n"))), "\r")
	plain := word != ""
	for _, r := range word {
		plain = plain && r >= ' ' && r <= '~'
	}
	if !plain {
		return "", fmt.Errorf("%w: the password of role %s must be one line of printable ASCII", ErrSecret, l.User)
	}
	return word, nil
}
