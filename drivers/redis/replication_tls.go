package redis

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/issued"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/redislogin"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/lazyregexp"
)

// With redis.replication_tls, a server has a second port for all connections from other nodes. The driver opens it at run time
// and keeps it out of redis.conf, so that a missing certificate or a port in use never keeps a server down.

const pairPrefix = "issued-"

func replicatesOverTLS(ref drivers.Ref) bool {
	return ref.Spec.Redis.ReplicationTLS == forestall.TLSIssued
}

// CheckIssuedTLS returns why a group on this node cannot get redis.replication_tls: issued by default.
func (*Driver) CheckIssuedTLS(_ context.Context, _ forestall.NodeID, _ string, spec forestall.GroupSpec, _ []int) error {
	return issued.CheckProgram(spec.Redis.Server)
}

// applyReplicationTLS opens, renews or closes the running server's second port, as the spec requires.
func applyReplicationTLS(ctx context.Context, ref drivers.Ref, r record, c *resp.Conn) error {
	reply, err := c.Do(ctx, "CONFIG", "GET", "tls-*")
	current := asMap(reply)
	switch {
	case err != nil:
	case !replicatesOverTLS(ref):
		err = closeTLSPort(ctx, dirOf(ref.Dir), c, asText(current["tls-cert-file"]))
	case len(current) == 0:
		err = fmt.Errorf("%s was built without TLS; install another build, or use the value disable", ref.Spec.Redis.Server)
	default:
		if err = loadIssuedPair(ctx, ref, c, asText(current["tls-cert-file"])); err == nil {
			err = openTLSPort(ctx, r, c, asText(current["tls-port"]))
		}
	}
	return prereq.Field("redis.replication_tls", err)
}

func (d *Driver) reloadReplicationTLS(ctx context.Context, ref drivers.Ref, p resourceDir, r record) error {
	ctx, cancel := context.WithTimeout(ctx, 5*queryTimeout)
	defer cancel()
	c, err := connectLocal(ctx, ref, p)
	if err != nil && replicatesOverTLS(ref) && !hasIssuedPair(p) {
		return prereq.Field("redis.replication_tls", fmt.Errorf("the server has not loaded the node's certificate: %w", err))
	} else if err != nil {
		return nil // Monitor reports a server that does not respond
	}
	defer c.Close()
	switch err := applyReplicationTLS(ctx, ref, r, c); {
	case !replicatesOverTLS(ref) || ctx.Err() != nil:
		return nil
	case err != nil || !r.Writer || ref.Spec.RoutesToRedisTLS(): // the probes then check the second ports
		return err
	}
	return prereq.Field("redis.replication_tls", d.reachReplicas(ctx, ref, c))
}

// tlsPortGrace is the time that a replica has to load a changed spec after its primary.
const tlsPortGrace = 4 * time.Second

// reachReplicas checks once that a primary can connect to the second port of each replica. It will need
// that port after a move, and nothing else uses it before.
func (d *Driver) reachReplicas(ctx context.Context, ref drivers.Ref, c *resp.Conn) error {
	text, _ := c.Text(ctx, "INFO", "replication") // the next reload repeats it
	for _, m := range replicaAddress.FindAllStringSubmatch(text, -1) {
		address := net.JoinHostPort(m[1], m[2])
		if _, reached := d.reached.Load(address); reached {
			continue
		}
		replica, err := dialMember(ctx, ref, address)
		if errors.Is(err, redislogin.ErrTLSPort) {
			if since, _ := d.missed.LoadOrStore(address, time.Now()); time.Since(since.(time.Time)) >= tlsPortGrace {
				return fmt.Errorf("the group would have no replica after a move: %w", err)
			}
		} else if err == nil { // its probes report other errors
			replica.Close()
			d.reached.Store(address, nil)
		}
	}
	return nil
}

var replicaAddress = lazyregexp.New(`(?m)^slave\d+:ip=([^,]+),port=(\d+),`)

// issuedPair returns the node's certificate and key, and the name of a server's copy of them.
func issuedPair(p resourceDir) (name string, pair []byte, _ error) {
	from := issued.WorkloadOf(p.Place)
	pair, err := issued.Pair(from)
	roots, unreadable := os.ReadFile(from.CAFile())
	return pairPrefix + shortHash(string(pair)+string(roots)) + ".pem", pair, cmp.Or(err, unreadable)
}

// hasIssuedPair reports whether the current copy is the only one, as it is once the server has loaded it.
func hasIssuedPair(p resourceDir) bool {
	name, _, _ := issuedPair(p)
	copies, _ := filepath.Glob(filepath.Join(p.Run(), pairPrefix+"*.pem"))
	return len(copies) == 0 || len(copies) == 1 && filepath.Base(copies[0]) == name
}

// loadIssuedPair makes the server read the node's certificate and CAs. The name of its copy changes with
// both, so the server's setting shows what it has loaded.
func loadIssuedPair(ctx context.Context, ref drivers.Ref, c *resp.Conn, loaded string) error {
	p := dirOf(ref.Dir)
	from := issued.WorkloadOf(p.Place)
	name, pair, err := issuedPair(p)
	file := filepath.Join(p.Run(), name)
	if err != nil || file == loaded {
		return err
	}
	a, err := owned.AccountOf(ref.Spec.Redis.OSUser, defaultOSUser)
	if err == nil {
		err = a.Write(p.Run(), name, pair)
	}
	if err == nil {
		err = run(ctx, c, []string{"CONFIG", "SET", "tls-cert-file", file, "tls-key-file", file, "tls-ca-cert-file", from.CAFile(), "tls-auth-clients", "no"})
	}
	earlier, _ := filepath.Glob(filepath.Join(p.Run(), pairPrefix+"*.pem"))
	for _, other := range earlier {
		if err == nil && other != file {
			err = os.Remove(other)
		}
	}
	return err
}

// openTLSPort moves the second port to where other nodes expect it. An instance from before 0.6.0 may have
// another one, which it keeps if that fails.
func openTLSPort(ctx context.Context, r record, c *resp.Conn, current string) error {
	port := strconv.Itoa(forestall.RedisTLSPort(r.Port))
	if port == current {
		return nil
	}
	err := run(ctx, c, []string{"CONFIG", "SET", "tls-port", port})
	if err != nil && (current == "0" || r.PairedPorts) {
		return fmt.Errorf("port %s is needed for TLS; stop the process that uses it, or set another redis.port: %w", port, err)
	}
	return nil
}

// closeTLSPort restores the defaults if Forestall created the certificate loaded. Open connections continue.
func closeTLSPort(ctx context.Context, p resourceDir, c *resp.Conn, loaded string) error {
	if !strings.HasPrefix(loaded, filepath.Join(p.Run(), pairPrefix)) && filepath.Base(loaded) != releasedPair {
		return nil
	}
	return run(ctx, c,
		[]string{"CONFIG", "SET", "tls-port", "0", "tls-replication", "no"},
		[]string{"CONFIG", "SET", "tls-cert-file", "", "tls-key-file", "", "tls-ca-cert-file", "", "tls-auth-clients", "yes"})
}

// replicationAddress returns the address from which a replica of u replicates.
func (u upstream) replicationAddress(ctx context.Context, ref drivers.Ref) (string, error) {
	if !replicatesOverTLS(ref) {
		return u.address, nil
	}
	host, _, _ := net.SplitHostPort(u.address) // it is connected
	port, _, err := configGet(ctx, u.conn, "tls-port")
	if err == nil && cmp.Or(port, "0") == "0" {
		err = errors.New("it has no TLS port for replicas yet")
	}
	return net.JoinHostPort(host, port), sourceError(u.address, err)
}

// dialMember logs in to another server of the group.
func dialMember(ctx context.Context, ref drivers.Ref, address string) (*resp.Conn, error) {
	return dialMemberOr(ctx, ref, address, func() bool {
		// Before 0.6.0, a second port could be anywhere, and only a login on the first one reveals it.
		r, err := stateFile.Read(dirOf(ref.Dir).Place)
		chosen := ref.Spec.Redis.Port == 0 || r.Via != "" && r.Via != forestall.RedisTLSAddress(r.Source)
		return err == nil && r.Port != 0 && !r.PairedPorts && chosen
	})
}

// dialAdopted is like dialMember for a server whose replicas log in without TLS, before its adoption or after its release.
func dialAdopted(ctx context.Context, ref drivers.Ref, address string) (*resp.Conn, error) {
	return dialMemberOr(ctx, ref, address, func() bool { return true })
}

func dialMemberOr(ctx context.Context, ref drivers.Ref, address string, unencrypted func() bool) (*resp.Conn, error) {
	secret, err := password(ref.Spec.Redis.PasswordFile)
	if err != nil {
		return nil, err
	}
	if replicatesOverTLS(ref) {
		c, err := redislogin.DialIssued(ctx, issued.WorkloadOf(dirOf(ref.Dir).Place).CAFile(), address, adminUser, secret)
		if !errors.Is(err, redislogin.ErrTLSPort) || !unencrypted() {
			return c, err
		}
	}
	return redislogin.Dial(ctx, ref.Spec.Redis.TLS, address, adminUser, secret)
}

// verifySource checks the certificate at a source's TLS port. Redis itself checks the issuer, but not the address.
func verifySource(ctx context.Context, ref drivers.Ref, address string) error {
	bundle, err := os.ReadFile(issued.WorkloadOf(dirOf(ref.Dir).Place).CAFile())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	dialer := tls.Dialer{Config: &tls.Config{RootCAs: x509.NewCertPool()}}
	dialer.Config.RootCAs.AppendCertsFromPEM(bundle)
	conn, err := dialer.DialContext(ctx, "tcp", address)
	switch {
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return drivers.Because(forestall.RepairConfiguration, "check that the address is the primary's", fmt.Errorf("source %s has no certificate from this cluster: %w", address, err))
	case err != nil:
		return drivers.Because(forestall.RepairSource, "let the nodes connect to this port, which is for replication over TLS", fmt.Errorf("source %s: %w", address, err))
	}
	return conn.Close()
}

// point makes the local server replicate from u, once it is admitted. A status check must not call it, because
// that could demote a server that has just been promoted.
func (u upstream) point(ctx context.Context, ref drivers.Ref, r *record, c *resp.Conn) error {
	address, err := u.replicationAddress(ctx, ref)
	if err == nil {
		err = applyReplicationTLS(ctx, ref, *r, c)
	}
	via := ""
	if err == nil && replicatesOverTLS(ref) {
		if via, err = address, verifySource(ctx, ref, address); err == nil { // it would announce its TLS port
			err = run(ctx, c, []string{"CONFIG", "SET", "tls-replication", "yes", "replica-announce-port", strconv.Itoa(r.Port)})
		}
	}
	if err == nil {
		err = r.change(dirOf(ref.Dir), func(r *record) { r.Via = via })
	}
	if err != nil {
		return err
	}
	return follow(ctx, c, address)
}

// sourceIn returns the address of the resource from which a server in state s replicates.
func (r *record) sourceIn(s state) string {
	if r.Via != "" && s.source == r.Via {
		return r.Source
	}
	return s.source
}

// repoint follows a change of redis.replication_tls, or of the source's TLS port.
func repoint(ctx context.Context, ref drivers.Ref, r *record, c *resp.Conn, s state) error {
	if replicatesOverTLS(ref) == (r.Via != "") && (r.Via == "" || s.linked && s.source == r.Via) {
		return nil
	}
	from, err := dialSource(ctx, ref, r.Source)
	if err != nil {
		return err
	}
	defer from.conn.Close()
	return from.point(ctx, ref, r, c) // Redis ignores the address that it already has
}
