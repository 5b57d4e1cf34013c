package proxy

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/file/textfile"
	"github.com/forestall/forestall/internal/net/proxyproto"
)

const (
	rereadEvery = time.Second // of certificate files
	warnEvery   = time.Minute
	checkWait   = 50 * time.Millisecond // how long a status report waits for the TLS files
)

// routeTLS is the TLS state of one route.
type routeTLS struct {
	certificate fileCache[*tls.Certificate]
	backend     fileCache[*tls.Config]
	handshakes  handshakes
	unencrypted unencryptedClients
	checking    atomic.Bool           // checkTLSFiles is running
	checked     atomic.Pointer[error] // its last result

	mu     sync.Mutex // guards warned
	warned time.Time
}

// fileCache holds a value that is parsed from files, and follows their changes.
type fileCache[T any] struct {
	mu      sync.Mutex
	checked time.Time
	content []byte
	value   T
	err     error // of the last check
}

// get returns the value parsed from the files. On an error it also returns the last valid
// value, so that a partly written certificate renewal does not interrupt the service.
func (c *fileCache[T]) get(parse func([]byte) (T, error), paths ...string) (T, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.content != nil && time.Since(c.checked) < rereadEvery {
		return c.value, c.err
	}
	c.checked, c.err = time.Now(), c.reload(parse, paths)
	return c.value, c.err
}

func (c *fileCache[T]) reload(parse func([]byte) (T, error), paths []string) error {
	var content []byte
	for _, path := range paths {
		data, err := textfile.ReadBytes(path)
		if err != nil {
			return err
		}
		content = append(append(content, textfile.ApplyBOM(data)...), '\n')
	}
	if !bytes.Equal(content, c.content) {
		value, err := parse(content)
		if err != nil {
			return fmt.Errorf("%s: %w", paths[0], err)
		}
		c.value, c.content = value, content
	}
	return nil
}

func (rt *route) warnAboutTLS(message string, err error) {
	rt.tls.mu.Lock()
	defer rt.tls.mu.Unlock()
	if time.Since(rt.tls.warned) >= warnEvery {
		rt.tls.warned = time.Now()
		rt.p.cfg.Log.Warn(message, "group", rt.group, "err", err)
	}
}

func (rt *route) certificate() (*tls.Certificate, error) {
	cert, err := rt.loadCertificate()
	if err != nil {
		rt.warnAboutTLS("cannot load the router's certificate; check listen.cert_file and listen.key_file", err)
	}
	if cert == nil {
		return nil, err
	}
	return cert, nil
}

// tlsFileError returns the last result of checkTLSFiles for a route that listens. The check runs
// in the background, so that a hung file system cannot block the agent's reports.
func (rt *route) tlsFileError() error {
	l := rt.spec().Listen
	if l.CertFile == "" && l.BackendCAFile == "" || rt.address() == "" {
		return nil
	}
	if rt.tls.checking.CompareAndSwap(false, true) {
		done := make(chan struct{})
		go func() {
			rt.tls.checked.Store(new(rt.checkTLSFiles(l)))
			rt.tls.checking.Store(false)
			close(done)
		}()
		select {
		case <-done:
		case <-time.After(checkWait):
		}
	}
	if err := rt.tls.checked.Load(); err != nil {
		return *err
	}
	return nil
}

// checkTLSFiles returns an error if a file that l names makes every connection fail.
func (rt *route) checkTLSFiles(l forestall.ListenSpec) error {
	if l.CertFile != "" {
		if _, err := rt.certificate(); err != nil {
			return fmt.Errorf("cannot load listen.cert_file and listen.key_file: %w; correct the files on this node", err)
		}
	}
	if l.BackendCAFile != "" {
		if _, err := rt.backendConfig(l, ""); err != nil {
			return fmt.Errorf("cannot load listen.backend_ca_file: %w; correct the file on this node", err)
		}
	}
	return nil
}

// transport returns the raw connection underneath a client's TLS connection.
func transport(c net.Conn) net.Conn {
	if t, ok := c.(*tls.Conn); ok {
		c = t.NetConn()
	}
	if p, ok := c.(*prefixed); ok {
		c = p.Conn
	}
	return c
}

// prefixed is a connection whose Read first replays some bytes that were already read from it.
type prefixed struct {
	net.Conn
	unread []byte
}

func (p *prefixed) Read(b []byte) (int, error) {
	if len(p.unread) == 0 {
		return p.Conn.Read(b)
	}
	n := copy(b, p.unread)
	p.unread = p.unread[n:]
	return n, nil
}

// encrypted is a TLS connection to a backend.
type encrypted struct {
	prefixed
	tls *tls.Conn
}

// Close sends no TLS alert, which could block on a lost host and delay a route change.
func (e *encrypted) Close() error      { return e.tls.NetConn().Close() }
func (e *encrypted) CloseWrite() error { return e.tls.CloseWrite() }

// dialBackend connects to an endpoint, with a PROXY protocol header and TLS if the route
// requires them.
func (rt *route) dialBackend(ctx context.Context, address string) (net.Conn, error) {
	l := rt.spec().Listen
	if l.Protocol == forestall.ProtocolRedisTLS {
		address, l.BackendTLS = forestall.RedisTLSAddress(address), forestall.BackendTLSVerifyFull
	}
	raw, err := rt.dialAllowed(ctx, address)
	if err == nil {
		err = proxyproto.Send(raw, l.ProxyProtocol, originOf(ctx).Header)
	}
	if err != nil || l.BackendTLS == "" || l.BackendTLS == forestall.BackendTLSDisable {
		return raw, err
	}
	config, err := rt.backendConfig(l, address)
	if err == nil && l.Protocol == forestall.ProtocolPostgres {
		err = requestTLS(ctx, raw)
	}
	if r := callOf(ctx).request; err == nil && r != nil && r.http2 {
		config.NextProtos = []string{"h2"}
	}
	c := tls.Client(raw, config)
	if err == nil {
		err = c.HandshakeContext(ctx)
	}
	if err != nil {
		if ctx.Err() == nil {
			rt.warnAboutTLS("TLS to a backend failed; check listen.backend_tls and listen.backend_ca_file", fmt.Errorf("%s: %w", address, err))
		}
		return nil, errors.Join(err, raw.Close())
	}
	return &encrypted{prefixed{Conn: c}, c}, nil
}

func (rt *route) backendConfig(l forestall.ListenSpec, address string) (*tls.Config, error) {
	host, _, _ := net.SplitHostPort(address)
	config := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: host, InsecureSkipVerify: l.BackendTLS != forestall.BackendTLSVerifyFull}
	if l.BackendTLS == forestall.BackendTLSRequire {
		return config, nil
	}
	trust, err := rt.tls.backend.get(parseRoots, cmp.Or(l.BackendCAFile, rt.p.cfg.CAFile))
	if trust == nil {
		return nil, err
	} else if err != nil {
		rt.warnAboutTLS("cannot reload listen.backend_ca_file; keeping the previous CAs", err)
	}
	config.RootCAs, config.ClientSessionCache = trust.RootCAs, trust.ClientSessionCache
	if config.InsecureSkipVerify {
		config.VerifyConnection = func(cs tls.ConnectionState) error {
			options := x509.VerifyOptions{Roots: trust.RootCAs, Intermediates: x509.NewCertPool()}
			for _, c := range cs.PeerCertificates[1:] {
				options.Intermediates.AddCert(c)
			}
			_, err := cs.PeerCertificates[0].Verify(options)
			return err
		}
	}
	return config, nil
}

// parseRoots returns a TLS client configuration that trusts the CAs in a PEM bundle. Each
// bundle gets its own TLS session cache.
func parseRoots(bundle []byte) (*tls.Config, error) {
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(bundle) {
		return nil, errors.New("no PEM certificate found")
	}
	return &tls.Config{RootCAs: roots, ClientSessionCache: tls.NewLRUClientSessionCache(0)}, nil
}

// requestTLS sends PostgreSQL's SSLRequest and reads the response, but nothing after it.
func requestTLS(ctx context.Context, c net.Conn) error {
	stop := interruptOn(ctx, c)
	var response [1]byte
	_, err := c.Write(binary.BigEndian.AppendUint32([]byte{0, 0, 0, 8}, helloSSL))
	if err == nil {
		_, err = io.ReadFull(c, response[:])
	}
	if err == nil && response[0] != 'S' {
		err = errors.New("the server does not offer TLS")
	}
	return cmp.Or(stop(), err)
}

// interruptOn ends I/O on c when ctx ends. stop returns an error if that has happened.
func interruptOn(ctx context.Context, c net.Conn) (stop func() error) {
	result := make(chan error, 1)
	cancel := context.AfterFunc(ctx, func() { result <- errors.Join(ctx.Err(), c.SetDeadline(time.Now())) })
	return func() error {
		if cancel() {
			return nil
		}
		return <-result
	}
}
