package cli

import (
	"net/netip"
	"slices"

	"github.com/forestall/forestall/internal/install/setup"
	"github.com/forestall/forestall/internal/net/link"
)

// includesThisHost reports whether one of the servers runs on this host. It then reaches all of them without a proxy.
func includesThisHost(servers []string) bool {
	return slices.ContainsFunc(servers, func(address string) bool {
		at, err := netip.ParseAddrPort(address)
		return err == nil && setup.IsLocal(at.Addr())
	})
}

// usesProxy reports whether HTTPS_PROXY applies to a connection to the servers.
func usesProxy(servers []string) bool {
	return !includesThisHost(servers) && slices.ContainsFunc(servers, link.Proxied)
}
