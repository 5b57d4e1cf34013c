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
	"path/filepath"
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
		roots = append(roots, s.formerCAs()...)
		if !bytes.Equal(s.issuers(), roots) {
			err = s.account.Write(s.dir.Run(), issuerFile, roots)
		}
	}
	return pair, prereq.Field("mysql.tls", err)
}

// issuers returns the content of issuerFile.
func (s *server) issuers() []byte {
	text, _, _ := adoption.ReadFile(s.dir.At("run", issuerFile)) // MariaDB has none
	return []byte(text)
}

// formerCAs returns the ssl_ca that an adopted server had. Accounts with REQUIRE X509 have their certificates from it.
func (s *server) formerCAs() (bundle []byte) {
	if s.r.Adopted == nil || s.r.Adopted.Displaced["ssl_ca"] == "" {
		return nil
	}
	path := s.r.Adopted.Displaced["ssl_ca"]
	if !filepath.IsAbs(path) {
		path = filepath.Join(s.r.Adopted.Data, path)
	}
	_ = prereq.AsAccount(s.account, func() (err error) { // without it, those accounts could not log in before either
		bundle, err = os.ReadFile(path)
		return err
	})
	return bundle
}

// restoreOwnCertificate makes an adopted server load the files that an issued certificate has displaced.
func (s *server) restoreOwnCertificate(ctx context.Context, current map[string]string) error {
	if !isIssuedFile(current["ssl_cert"]) {
		return nil
	}
	own := s.r.Adopted.Displaced
	if err := s.ensure(ctx, setting{"ssl_cert", own["ssl_cert"]}, setting{"ssl_key", own["ssl_key"]}, setting{"ssl_ca", own["ssl_ca"]}); err != nil {
		return err
	}
	return s.reloadTLS(ctx, []string{"ssl_cert"})
}

// loadCertificate makes the running server present the node's current certificate to new connections.
func (s *server) loadCertificate(ctx context.Context, p *process) ([]forestall.PendingChange, error) {
	if !s.usesIssued() && (s.r.Adopted == nil || s.r.Adopted.Displaced["ssl_cert"] == "") {
		return nil, nil
	}
	current, err := s.variables(ctx)
	if err != nil {
		return nil, err
	}
	if !s.usesIssued() {
		return nil, prereq.Field("mysql.tls", s.restoreOwnCertificate(ctx, current))
	}
	if !s.r.MariaDB {
		if err := s.rememberOwnCertificate(current); err != nil {
			return nil, err
		}
	}
	pair, err := s.installCertificate()
	digest, loaded := sha256.Sum256(slices.Concat(pair, s.issuers())), p.certificate.Load()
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
		if err = s.ensure(ctx, differing...); err == nil {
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

// CheckIssuedTLS returns why a group on this node cannot get mysql.tls: issued by default.
func (*Driver) CheckIssuedTLS(ctx context.Context, node forestall.NodeID, host string, spec forestall.GroupSpec, running []int) error {
	managed := len(running) > 0 // its clients may verify even a generated certificate, and no operator is there to be warned
	for _, target := range append(slices.Clip(spec.MySQL.AdoptReplicas), *cmp.Or(spec.MySQL.Adopt, new(forestall.MySQLAdoptSpec))) {
		if target.Node == node && !managed {
			running = append(slices.Clip(running), target.Port)
		}
	}
	for _, port := range running {
		served, err := issued.Served(ctx, host, port, requestTLS)
		if err != nil {
			return err
		}
		if served != nil && (managed || !strings.HasSuffix(served.Subject.CommonName, "_Auto_Generated_Server_Certificate")) {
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
		return false, errors.New("the server rejects connections from its node")
	case bytes.Contains(version, []byte("MariaDB")):
		return false, errors.New("MariaDB needs a restart to get a certificate")
	case binary.LittleEndian.Uint16(rest[flagsAfter:])&ssl == 0:
		return false, errors.New("the server has TLS turned off")
	}
	request := append(make([]byte, 0, 36), 32, 0, 0, 1) // its length and sequence number
	_, err := conn.Write(binary.LittleEndian.AppendUint32(request, protocol41|ssl)[:36])
	return true, err
}
