package server

import (
	"fmt"

	"github.com/forestall/forestall"
)

// writeErrorRemedy is the advice for a server that cannot write its log.
const writeErrorRemedy = "free space in its data_dir or repair the disk; it then recovers without a restart"

// writeAlerts names the servers that cannot write their Raft log, as far as this one knows.
func (s *Server) writeAlerts() (out []forestall.Alert) {
	for _, m := range s.node.Servers() {
		if m.WriteError != "" {
			out = append(out, forestall.Alert{
				Name: "ServerCannotWrite", Severity: "critical", Subject: string(m.ID),
				Summary: fmt.Sprintf("server %s cannot write its Raft log: %.300s; %s", m.ID, m.WriteError, writeErrorRemedy),
			})
		}
	}
	return out
}
