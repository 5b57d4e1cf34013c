package redis

// Nothing renews the issued certificate of a released server, and a replica rejects an expired one. Released servers
// therefore share a certificate that does not expire. Each derives it from the replication password, because they are
// released separately, and possibly without a cluster.

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/issued"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/resp"
)

// These files are in the data directory, which is all that remains of an adopted server's resource.
const (
	releasedPair  = "forestall-replication.pem"
	releasedRoots = "forestall-replication-ca.pem"
)

// sharedCertificate returns the same self-signed certificate and key on every node of a group.
func sharedCertificate(group forestall.GroupID, secret string) (cert, key []byte, _ error) {
	const iterations = 600_000 // the certificate lets a stranger test guesses of the password
	seed, err := pbkdf2.Key(sha256.New, secret, []byte("forestall/redis/replication/"+group), iterations, ed25519.SeedSize)
	if err != nil {
		return nil, nil, err
	}
	private := ed25519.NewKeyFromSeed(seed)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: string(group)},
		NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
	}
	cert, certErr := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	key, keyErr := x509.MarshalPKCS8PrivateKey(private)
	cert = pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})
	return cert, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), errors.Join(certErr, keyErr)
}

// keptTLS describes how a released server encrypts its replication. It is zero if the server does not.
type keptTLS struct {
	directives string // for its redis.conf
	note       string // for the operator
}

// releaseTLS keeps the replication of a released server encrypted, or closes the second port if the server has
// neither a source nor replicas. A stopped or unresponsive server must not block a release, so only files can fail it.
func releaseTLS(ctx context.Context, ref drivers.Ref, p resourceDir, r record) (keptTLS, error) {
	if !replicatesOverTLS(ref) || adoptionRefused(ref, r) {
		return keptTLS{}, nil
	}
	port, needed := "0", r.Writer || r.Source != "" && r.Via != ""
	if r.Writer && (ref.Spec.Redis.Port != 0 || r.Adopted != nil) {
		port = strconv.Itoa(forestall.RedisTLSPort(r.Port))
	}
	_ = onServer(ctx, ref, p, func(ctx context.Context, c *resp.Conn) error {
		s, err := queryState(ctx, c)
		current, _, configErr := configGet(ctx, c, "tls-port")
		if err == nil && configErr == nil {
			port, needed = cmp.Or(current, "0"), needed && (!r.Writer || s.replicas > 0)
		}
		return nil
	})
	secret, unreadable := password(ref.Spec.Redis.PasswordFile)
	if rollback := r.adoptionPending() || ref.Role == forestall.RoleNone; !needed || rollback || unreadable != nil {
		_ = onServer(ctx, ref, p, func(ctx context.Context, c *resp.Conn) error { return endTLS(ctx, p, r, c) })
		if needed && !rollback {
			return keptTLS{note: "; its replication is no longer encrypted, and replicas must use its first port: " + unreadable.Error()}, nil
		}
		return keptTLS{}, nil
	}
	pair, roots, err := writeSharedCertificate(ref, p, r, secret)
	if err != nil {
		return keptTLS{}, fmt.Errorf("write the certificate for replication: %w", err)
	}
	kept := keptTLS{
		directives: fmt.Sprintf("tls-port %s\ntls-cert-file %q\ntls-key-file %[2]q\ntls-ca-cert-file %q\ntls-auth-clients no\ntls-replication yes\n",
			port, pair, roots),
		note: "; replication stays encrypted with " + pair + ", which does not expire",
	}
	if port != "0" && r.Writer {
		kept.note += ", and its replicas connect to port " + port
	}
	if onServer(ctx, ref, p, func(ctx context.Context, c *resp.Conn) error {
		return run(ctx, c, []string{"CONFIG", "SET", "tls-cert-file", pair, "tls-key-file", pair, "tls-ca-cert-file", roots, "tls-replication", "yes"})
	}) != nil {
		kept.note += "; it loads that certificate only at its next start"
	}
	return kept, nil
}

// writeSharedCertificate returns the paths of the certificate with its key, and of the certificates that the server trusts.
func writeSharedCertificate(ref drivers.Ref, p resourceDir, r record, secret string) (pair, roots string, _ error) {
	dir := p.Data()
	if r.Adopted != nil {
		dir = r.Adopted.Data
	}
	a, err := owned.AccountOf(ref.Spec.Redis.OSUser, defaultOSUser)
	if err != nil {
		return "", "", err
	}
	cert, key, err := sharedCertificate(ref.Group, secret)
	if err != nil {
		return "", "", err
	}
	cluster, _ := os.ReadFile(issued.WorkloadOf(p.Place).CAFile()) // needed only until the primary is released
	err = errors.Join(a.Write(dir, releasedPair, append(key, cert...)), a.Write(dir, releasedRoots, append(cert, cluster...)))
	return filepath.Join(dir, releasedPair), filepath.Join(dir, releasedRoots), err
}

// endTLS closes the second port. A replica continues on its source's first port.
func endTLS(ctx context.Context, p resourceDir, r record, c *resp.Conn) error {
	loaded, _, err := configGet(ctx, c, "tls-cert-file")
	if err = cmp.Or(err, closeTLSPort(ctx, p, c, loaded)); err != nil {
		return err
	}
	if s, err := queryState(ctx, c); err != nil || s.writer || r.Via == "" || s.source != r.Via {
		return err
	}
	return follow(ctx, c, r.Source)
}
