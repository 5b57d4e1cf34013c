package tlsx

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/internal/file/durable"
)

// The files of a node's identity; keys have mode 0600.
const (
	caFile    = "ca.crt"
	caKeyFile = "ca.key" // servers that hold the CA only
	certFile  = "node.crt"
	keyFile   = "node.key"
)

// recheck is the minimum interval between checks for changed files. Handshakes trigger the
// checks.
const recheck = time.Second

// recheckWait is how long a handshake waits for that check. A lease renewal may need a new
// connection while the disk hangs.
const recheckWait = 250 * time.Millisecond

// SaveIdentity writes node.key, ca.crt and, last, node.crt into dir.
func SaveIdentity(dir string, caPEM, chainPEM, keyPEM []byte) error {
	for _, f := range []struct {
		name string
		data []byte
		mode os.FileMode
	}{{keyFile, keyPEM, 0o600}, {caFile, caPEM, 0o644}, {certFile, chainPEM, 0o644}} {
		if err := durable.WriteFile(filepath.Join(dir, f.name), f.data, f.mode); err != nil {
			return err
		}
	}
	return nil
}

// HasIdentity reports whether dir has a node.crt.
func HasIdentity(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, certFile))
	return err == nil
}

// Keeper holds a node's certificate, key and trusted CAs, and reads the files
// again when they change. A change that cannot be read is logged and the last
// good one stays in use. Keeper may be used concurrently.
type Keeper struct {
	dir     string
	log     *slog.Logger
	history atomic.Pointer[History]

	reading sync.Mutex // guards stamp; held while the files are read
	stamp   string

	mu      sync.Mutex // guards all below; never held during I/O
	checked time.Time
	cert    *tls.Certificate
	roots   *x509.CertPool
	id      Identity
	bundle  []byte // roots in PEM format
}

// Load reads the identity in dir.
func Load(dir string, log *slog.Logger) (*Keeper, error) {
	k := &Keeper{dir: dir, log: log}
	if err := k.read(); err != nil {
		return nil, err
	}
	k.stamp, k.checked = k.stat(), time.Now()
	return k, nil
}

// Identity returns the identity in the current certificate.
func (k *Keeper) Identity() Identity {
	_, _, id := k.current()
	return id
}

// Certificate returns the current certificate, with Leaf set.
func (k *Keeper) Certificate() *tls.Certificate {
	c, _, _ := k.current()
	return c
}

func (k *Keeper) current() (*tls.Certificate, *x509.CertPool, Identity) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if now := time.Now(); now.Sub(k.checked) >= recheck && k.reading.TryLock() {
		k.checked = now
		k.mu.Unlock()
		done := make(chan struct{})
		go func() {
			defer close(done)
			defer k.reading.Unlock()
			k.readIfChanged()
		}()
		select {
		case <-done:
		case <-time.After(recheckWait):
		}
		k.mu.Lock()
	}
	return k.cert, k.roots, k.id
}

// readIfChanged loads the files if their fingerprint has changed. The caller holds k.reading.
func (k *Keeper) readIfChanged() {
	stamp := k.stat()
	if stamp == k.stamp {
		return
	}
	if err := k.read(); err != nil {
		k.log.Warn("certificate files changed but cannot be used; keeping the previous certificate", "err", err)
		return
	}
	k.stamp = stamp
	k.log.Info("certificate reloaded", "reason", "files changed")
}

// reload loads the files that the keeper has just written.
func (k *Keeper) reload() error {
	k.reading.Lock()
	defer k.reading.Unlock()
	k.stamp = k.stat()
	return k.read()
}

// stat is a fingerprint of the files' sizes and times.
func (k *Keeper) stat() string {
	s := ""
	for _, f := range []string{caFile, certFile, keyFile} {
		if i, err := os.Stat(filepath.Join(k.dir, f)); err == nil {
			s += fmt.Sprint(i.Size(), i.ModTime().UnixNano(), ";")
		}
	}
	return s
}

// selfSigned parses a CA certificate and verifies its self-signature. Chain verification skips
// that signature, but peers identify the CA by the hash of the whole certificate.
func selfSigned(der []byte) (*x509.Certificate, error) {
	c, err := x509.ParseCertificate(der)
	if err == nil {
		err = c.CheckSignatureFrom(c)
	}
	if err != nil {
		return nil, fmt.Errorf("certificate of the CA: damaged: %w", err)
	}
	return c, nil
}

// authorities returns the CA certificates in a PEM file.
func authorities(text []byte) (*x509.CertPool, error) {
	pool, found := x509.NewCertPool(), false
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		c, err := selfSigned(block.Bytes)
		if err != nil {
			return nil, err
		}
		pool.AddCert(c)
		found = true
	}
	if !found {
		return nil, errors.New("has no certificate")
	}
	return pool, nil
}

// read loads all three files, or changes nothing. Callers hold k.reading, or own k.
func (k *Keeper) read() error {
	cert, err := tls.LoadX509KeyPair(filepath.Join(k.dir, certFile), filepath.Join(k.dir, keyFile))
	if err != nil {
		return fmt.Errorf("load %s and %s of %s: %w", certFile, keyFile, k.dir, err)
	}
	for _, der := range cert.Certificate[1:] { // the chain is sent to peers, and not otherwise verified here
		if _, err := selfSigned(der); err != nil {
			return fmt.Errorf("load %s and %s of %s: %w", certFile, keyFile, k.dir, err)
		}
	}
	ca, err := os.ReadFile(filepath.Join(k.dir, caFile))
	if err != nil {
		return fmt.Errorf("load %s of %s: %w", caFile, k.dir, err)
	}
	roots, err := authorities(ca)
	if err != nil {
		return fmt.Errorf("load %s of %s: %w", caFile, k.dir, err)
	}
	id, err := CertificateIdentity(cert.Leaf)
	if err != nil {
		return fmt.Errorf("load %s and %s of %s: %w", certFile, keyFile, k.dir, err)
	}
	if _, err := cert.Leaf.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}, CurrentTime: cert.Leaf.NotBefore.Add(skew)}); err != nil {
		return fmt.Errorf("load %s of %s: it is not signed by its %s: %w", certFile, k.dir, caFile, err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.cert, k.roots, k.id, k.bundle = &cert, roots, id, ca
	return nil
}
