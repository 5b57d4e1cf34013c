package port

import (
	"crypto/tls"
	"net/http"
	"slices"
)

// Extension serves further ALPN protocols, whose clients it authenticates itself.
type Extension interface {
	Protocols() []string
	// TLS returns the configuration for these protocols. It must require a client
	// certificate.
	TLS() *tls.Config
	// Serve handles a connection, which is closed when Serve returns.
	Serve(*tls.Conn)
}

func (p *Port) extended(protocol string) bool {
	return p.cfg.Extension != nil && slices.Contains(p.cfg.Extension.Protocols(), protocol)
}

// extend registers the extension's additional protocols with srv.
func (p *Port) extend(srv *http.Server) {
	e, standard := p.cfg.Extension, srv.TLSConfig.GetConfigForClient
	if e == nil {
		return
	}
	srv.TLSConfig.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if slices.ContainsFunc(hello.SupportedProtos, p.extended) {
			return e.TLS(), nil
		}
		return standard(hello)
	}
	for _, protocol := range e.Protocols() {
		srv.TLSNextProto[protocol] = func(_ *http.Server, c *tls.Conn, _ http.Handler) { e.Serve(c) }
	}
}
