package discovered

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// Notes returns what the operator must still check or supply for the group that Spec returns.
func Notes(id forestall.GroupID, members ...Finding) (notes []string) {
	if members[0].Container != nil {
		return containerNotes(members[0])
	}
	add := func(format string, args ...any) {
		if note := fmt.Sprintf(format, args...); !slices.Contains(notes, note) {
			notes = append(notes, note)
		}
	}
	if members[0].Type == MySQL {
		add("Before you apply this, run CREATE USER %s IDENTIFIED BY 'PASSWORD' on the primary, and write the password to %s on each node.", probeUser, probePasswordFile)
		add("The account needs no privileges. Keep the probe: the server blocks hosts that connect without logging in.")
	}
	switch f := members[0]; {
	case f.Replica:
		add("This server is a replica. For failover, release this group and list the server under %s.adopt_replicas in its primary's group.", f.Type)
	case f.Type == Postgres:
		add("Observing needs no password. Failover needs driver postgres, a database role and a password file; start with forestall preflight postgres on %s.", f.Node.ID)
	case f.Type == MySQL:
		add("Failover needs driver mysql; start with forestall preflight mysql on %s.", f.Node.ID)
	case f.Type == Redis:
		add("Observing needs no password. Failover needs driver redis, a Redis user and a password file; see forestall preflight redis --help.")
	case f.Type == Domain:
		add("This probes the guest's current address. For migration and failover, run forestall group release %s and forestall node adopt %s.", id, f.Node.ID)
	default:
		add("The only check is a TCP connect; add probes to detect a hung service. Before you raise the autonomy, check that several instances may run at once.")
	}
	for _, f := range members {
		switch {
		case f.IP.IsLoopback():
			add("Its address is a loopback address, so other nodes cannot probe it or route to it.")
		case f.Type == Unit && f.IP.IsValid():
			add("It does not listen on its node's address, which driver systemd requires.")
		case f.Unusable != "":
			add("Driver systemd cannot be used: %s.", f.Unusable)
		}
		if len(f.Ports) > 1 {
			add("It listens on ports %v; only %d is probed.", f.Ports, f.Port)
		}
	}
	return notes
}
