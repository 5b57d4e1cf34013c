package mysql

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/adoption"
	"github.com/forestall/forestall/drivers/internal/issued"
	"github.com/forestall/forestall/drivers/internal/prereq"
)

const unverifiedRemedy = "check that the address is the primary's, and restart a MariaDB primary after you set mysql.tls"

// issuerFile is the server's copy of the cluster's CAs. MySQL rejects a certificate that its ssl_ca does not verify.
const issuerFile = "issuers.pem"

func (s *server) usesIssued() bool { return s.spec.TLS == forestall.TLSIssued && !s.temporary }
func (s *server) caFile() string   { return issued.WorkloadOf(s.dir).CAFile() }

// tlsFiles returns the variables that select the issued certificate, or nil.
func (s *server) tlsFiles() map[string]string {
	if !s.usesIssued() {
		return nil
	}
	pair := s.dir.At("run", issued.PairFile)
	files := map[string]string{"ssl_cert": pair, "ssl_key": pair}
	if !s.r.MariaDB {
		files["ssl_ca"] = s.dir.At("run", issuerFile)
	}
	return files
}

// isIssuedFile reports whether path is one of the tlsFiles of any server. It exists only on that server's node.
func isIssuedFile(path string) bool {
	return strings.HasSuffix(path, "/run/"+issued.PairFile) || strings.HasSuffix(path, "/run/"+issuerFile)
}

// installCertificate writes the tlsFiles, and returns the content of the certificate's.
func (s *server) installCertificate() ([]byte, error) {
	if !s.usesIssued() {
		return nil, nil
	}
	pair, err := issued.Install(issued.WorkloadOf(s.dir), s.dir.Run(), s.account)
	if roots, unreadable := os.ReadFile(s.caFile()); err == nil && unreadable == nil && !s.r.MariaDB { // otherwise the last copy stays
		if copied, _, _ := adoption.ReadFile(s.dir.At("run", issuerFile)); copied != string(roots) {
			err = s.account.Write(s.dir.Run(), issuerFile, roots)
		}
	}
	return pair, prereq.Field("mysql.tls", err)
}

// loadCertificate makes the running server present the node's current certificate to new connections.
func (s *server) loadCertificate(ctx context.Context, p *process) ([]forestall.PendingChange, error) {
	pair, err := s.installCertificate()
	if pair == nil || err != nil {
		return nil, err
	}
	current, err := s.variables(ctx)
	digest, loaded := sha256.Sum256(pair), p.certificate.Load()
	var differing []setting
	for name, path := range s.tlsFiles() {
		if current[name] != path {
			differing = append(differing, setting{name, path})
		}
	}
	inUse := len(differing) == 0
	switch {
	case err != nil, inUse && loaded != nil && *loaded == digest:
		return nil, err
	case s.r.MariaDB && !inUse:
		return []forestall.PendingChange{{Field: "mysql.tls", Detail: "MariaDB gets its certificate at a restart"}}, nil
	case s.r.MariaDB:
		err = s.exec(ctx, "FLUSH LOCAL SSL")
	default:
		if err = s.rememberOwnCertificate(current); err == nil {
			err = s.ensure(ctx, differing...)
		}
		if err == nil {
			err = s.reloadTLS(ctx, []string{"ssl_cert"})
		}
	}
	if err == nil {
		p.certificate.Store(&digest)
	}
	return nil, prereq.Field("mysql.tls", err)
}

// loadCertificateIfRunning is a step that gives an adopted server its certificate before a standby connects.
func (s *server) loadCertificateIfRunning(ctx context.Context) (err error) {
	if p := s.running(); p != nil {
		_, err = s.loadCertificate(ctx, p)
	}
	return err
}

// rememberOwnCertificate lets a release restore the variables of an adopted server.
func (s *server) rememberOwnCertificate(current map[string]string) error {
	if s.r.Adopted == nil || s.r.Adopted.Displaced["ssl_cert"] != "" || isIssuedFile(current["ssl_cert"]) || current["ssl_cert"] == "" {
		return nil
	}
	ad := *s.r.Adopted
	ad.Displaced = merged(ad.Displaced, map[string]string{"ssl_cert": current["ssl_cert"], "ssl_key": current["ssl_key"], "ssl_ca": current["ssl_ca"]})
	return s.change(func(r *record) { r.Adopted = &ad })
}

// stopVerifying keeps a released standby replicating after its source's certificate has expired. The
// connection stays encrypted.
func (s *server) stopVerifying(ctx context.Context) error {
	unverified := s.r.Link
	if !unverified.Verified || s.r.Writer || s.r.Fenced {
		return nil
	}
	unverified.Verified = false
	if err := s.connect(ctx, unverified, s.r.History, true); err != nil {
		s.warn("the standby still verifies its source, whose certificate will expire; turn that off with CHANGE REPLICATION SOURCE: %v", err)
	}
	return ctx.Err()
}

// CheckIssuedTLS returns why a new group on this node cannot get mysql.tls: issued by default.
func (*Driver) CheckIssuedTLS(ctx context.Context, node forestall.NodeID, host string, spec forestall.GroupSpec) error {
	for _, target := range append(slices.Clip(spec.MySQL.AdoptReplicas), *cmp.Or(spec.MySQL.Adopt, new(forestall.MySQLAdoptSpec))) {
		if target.Node != node {
			continue
		}
		served, err := issued.Served(ctx, host, target.Port, requestTLS)
		if err != nil {
			return err
		}
		if served != nil && !strings.HasSuffix(served.Subject.CommonName, "_Auto_Generated_Server_Certificate") {
			return issued.ErrOwnCertificate
		}
	}
	return nil
}

// requestTLS reads a server's greeting, and asks it to begin the TLS handshake.
func requestTLS(conn net.Conn) (bool, error) {
	const (
		protocol41, ssl = 0x200, 0x800 // capability flags
		flagsAfter      = 13           // bytes between the version and the flags
	)
	header := make([]byte, 4)
	if _, err := io.ReadFull(conn, header); err != nil {
		return false, err
	}
	greeting := make([]byte, binary.LittleEndian.Uint16(header))
	if _, err := io.ReadFull(conn, greeting); err != nil {
		return false, err
	}
	version, rest, _ := bytes.Cut(greeting, []byte{0})
	switch {
	case len(rest) < flagsAfter+2 || !bytes.HasPrefix(version, []byte{10}):
		return false, errors.New("the server to adopt rejects connections from its node")
	case bytes.Contains(version, []byte("MariaDB")):
		return false, errors.New("MariaDB needs a restart to get a certificate")
	case binary.LittleEndian.Uint16(rest[flagsAfter:])&ssl == 0:
		return false, errors.New("the server to adopt has TLS turned off")
	}
	request := append(make([]byte, 0, 36), 32, 0, 0, 1) // its length and sequence number
	_, err := conn.Write(binary.LittleEndian.AppendUint32(request, protocol41|ssl)[:36])
	return true, err
}
