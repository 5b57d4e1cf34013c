package server

import (
	"net"
	"net/url"
	"strings"
)

// WebConfig configures an additional listener for the web UI and the REST API. Both
// are always available on the server's main port too.
type WebConfig struct {
	// Listen is the host:port of the additional listener. It accepts sessions and API
	// tokens, and does not ask for a client certificate. Default: none.
	Listen string `json:"listen,omitempty"`
	// CertFile is the listener's certificate chain in PEM format. A renewed file takes
	// effect without a restart. Without a certificate the listener serves plain HTTP,
	// which is allowed only on a loopback address.
	CertFile string `json:"cert_file,omitempty"`
	// KeyFile is the private key of the certificate, in PEM format.
	KeyFile string `json:"key_file,omitempty"`
	// URL is the address that sign-in links use, such as that of a load balancer.
	// Default: the address of this listener, or else of the main port.
	URL string `json:"url,omitempty"`
}

func (w WebConfig) check(fault func(field, value, remedy string)) {
	host, _, err := net.SplitHostPort(w.Listen)
	switch {
	case w.Listen == "" && w.CertFile+w.KeyFile == "":
	case err != nil:
		fault("web.listen", w.Listen, "use host:port")
	case (w.CertFile == "") != (w.KeyFile == ""):
		fault("web.key_file", w.KeyFile, "set both web.cert_file and web.key_file")
	case w.CertFile == "" && host != "localhost" && !net.ParseIP(host).IsLoopback():
		fault("web.listen", w.Listen, "set web.cert_file and web.key_file, or use a loopback address")
	}
	if u, err := url.Parse(w.URL); w.URL != "" && (err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.RequestURI() != "/") {
		fault("web.url", w.URL, "use an http or https URL without a path, such as https://forestall.example.com")
	}
}

// webURL returns the address that links to the web UI use.
func (c Config) webURL() string {
	w := c.Web
	switch {
	case w.URL != "":
		return strings.TrimSuffix(w.URL, "/")
	case w.Listen == "":
		return "https://" + c.advertise()
	case w.CertFile == "":
		return "http://" + w.Listen
	}
	host, port, _ := net.SplitHostPort(w.Listen)
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host, _, _ = net.SplitHostPort(c.advertise())
	}
	return "https://" + net.JoinHostPort(host, port)
}
