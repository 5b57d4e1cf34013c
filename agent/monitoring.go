package agent

import (
	"context"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/monitoring"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/net/httpauth"
)

// Prometheus holds the credentials for one Prometheus server. The files are read for
// each query.
type Prometheus struct {
	// URL is the server's base URL, as in a group's monitoring.prometheus. Required.
	URL string `json:"url"`
	// TokenFile is a file that contains a bearer token.
	TokenFile string `json:"token_file,omitempty"`
	// Username is the user for basic authentication.
	Username string `json:"username,omitempty"`
	// PasswordFile is a file that contains the password for basic authentication.
	PasswordFile string `json:"password_file,omitempty"`
	// CAFile is a PEM file with the CAs to trust. Default: the system's CAs.
	CAFile string `json:"ca_file,omitempty"`
	// CertFile is a client certificate in PEM format.
	CertFile string `json:"cert_file,omitempty"`
	// KeyFile is the private key of the client certificate.
	KeyFile string `json:"key_file,omitempty"`
}

func (p Prometheus) credentials() httpauth.Config {
	return httpauth.Config{TokenFile: p.TokenFile, Username: p.Username, PasswordFile: p.PasswordFile, CAFile: p.CAFile, CertFile: p.CertFile, KeyFile: p.KeyFile}
}

func (c Config) checkMonitoring(fault func(field, value, remedy string)) {
	for i, p := range c.Prometheus {
		p.credentials().Check(fmt.Sprintf("prometheus[%d]", i), p.URL, fault)
	}
	if host, _, _ := net.SplitHostPort(c.OTLP); c.OTLP != "" && (!hostPort(c.OTLP) || !conns.IsLoopback(host)) {
		fault("otlp", c.OTLP, "use a loopback address, such as localhost:4317; this endpoint has no authentication")
	}
}

func newMonitoring(c Config) *monitoring.Sources {
	credentials := map[string]httpauth.Config{}
	for _, p := range c.Prometheus {
		credentials[strings.TrimRight(p.URL, "/")] = p.credentials()
	}
	return monitoring.New(monitoring.Config{Node: c.Node, Address: c.Address, Credentials: credentials, OTLP: c.OTLP != ""})
}

// serveOTLP runs the OTLP receiver until ctx is done. A port conflict must not stop the
// agent, which holds the leases of the node's primaries.
func (a *Agent) serveOTLP(ctx context.Context) {
	retry := backoff.Policy{Min: time.Second, Max: time.Minute}
	for try := 0; a.cfg.OTLP != ""; try++ {
		l, err := net.Listen("tcp", a.cfg.OTLP)
		if err == nil {
			err = a.monitoring.Serve(ctx, l)
		}
		if err != nil {
			a.log.Error("cannot receive OTLP metrics; free the port, or change otlp in the configuration", "err", err)
		}
		if retry.Wait(ctx, try) != nil {
			return
		}
	}
}
