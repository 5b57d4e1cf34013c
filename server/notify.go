package server

import (
	"net/http"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/server/internal/notify"
	"github.com/forestall/forestall/server/internal/receiver"
	"github.com/forestall/forestall/server/internal/served"
)

// Allow restricts what users can make a server do through the API.
type Allow struct {
	// Connect lists the HOST:PORT addresses of the receivers that `forestall notify add` may use. HOST is an IP
	// address, a CIDR range, a name or *, and PORT is a number, a range or *. Use the same list on all servers.
	// Default: all addresses.
	Connect []string `json:"connect,omitzero"`
}

func (a Allow) check(fault func(field, value, remedy string)) {
	for _, entry := range a.Connect {
		if _, err := netallow.Parse([]string{entry}); err != nil {
			fault("allow.connect", entry, err.Error())
		}
	}
}

func (s *Server) newNotifier() *notify.Service {
	var sender receiver.Sender
	sender.Allow, _ = netallow.Parse(s.cfg.Allow.Connect) // Check has rejected invalid entries
	if s.parts.Webhooks != http.DefaultClient {
		sender.Transport = s.parts.Webhooks.Transport
	}
	return notify.New(notify.Config{
		ID: s.cfg.ID, Raft: s.node, Sealed: s.sealed, Send: sender.Send, CrossSite: s.federation.State, Log: s.log,
		FileReceivers: len(s.cfg.Webhooks) + len(s.cfg.Alertmanagers),
		Counts: func(g forestall.GroupID, from, to time.Time) (served.Outage, bool) {
			return s.replica.Evidence.OutageDuring(g, from, to)
		},
		PoweredOff: func(node forestall.NodeID) bool {
			off, _ := s.replica.Evidence.Power(node)
			return off
		},
	})
}
