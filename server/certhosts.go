package server

import (
	"errors"
	"net"

	"github.com/forestall/forestall/internal/net/tlsx"
)

// certifyAddresses adds the server's addresses to its certificate, so that standard TLS
// clients such as curl can verify it. Forestall's own clients verify the cluster
// identity instead, so a failure is only logged.
func (s *Server) certifyAddresses() {
	hosts, err := s.cfg.hosts()
	if err = errors.Join(err, s.identity.AddHosts(s.ca, hosts...)); err != nil {
		s.log.Warn("cannot add this server's addresses to its certificate; make tls_dir writable, or configure HTTPS clients with the TLS server name",
			"server_name", tlsx.ServerName(s.identity.Identity().Cluster), "err", err)
	}
}

// hosts returns the names and IP addresses at which the API is served.
func (c Config) hosts() ([]string, error) {
	advertised, _, _ := net.SplitHostPort(c.advertise())
	bound, _, _ := net.SplitHostPort(c.Listen)
	hosts := []string{advertised, bound}
	if bound != "" && !net.ParseIP(bound).IsUnspecified() {
		return hosts, nil
	}
	addresses, err := net.InterfaceAddrs()
	for _, a := range addresses {
		if n, ok := a.(*net.IPNet); ok && !n.IP.IsLinkLocalUnicast() {
			hosts = append(hosts, n.IP.String())
		}
	}
	return append(hosts, "localhost"), err
}
