package forestall

import (
	"slices"
	"time"
)

// ManualFailover holds the options of a failover that an operator requested. Such a
// failover treats its source as failed, whatever its health, and replaces the group's
// running operation. A primary is always fenced before another one is promoted.
type ManualFailover struct {
	// AcceptDataLoss allows the promotion of a resource that may lack acknowledged writes.
	AcceptDataLoss bool `json:"accept_data_loss,omitempty"`
	// Target is the resource that the operator named. If it is empty, the standby with
	// the most data is promoted.
	Target ResourceID `json:"target,omitempty"`
	// PoweredOff is a node that the operator confirms to be powered off. The
	// confirmation counts as fencing once the lease has expired.
	PoweredOff NodeID `json:"powered_off,omitempty"`
}

// DefaultProbeName is the name of a driver's default probe. It is not a valid name in a
// group spec, so it cannot collide with a declared probe.
const DefaultProbeName = "built_in"

// EffectiveProbes returns the probes that agents run for the group: the declared ones,
// and the driver's default probe where those would miss a failure. The default is a
// write for a database and a TCP connect otherwise. Other nodes always probe a
// resource, to detect the loss of its host. A database is also always probed from its
// own node, and TCP and ICMP probes do not count for it, because it passes them when hung.
func (s GroupSpec) EffectiveProbes() []ProbeSpec {
	if device, polled := s.Polling(); polled { // declared probes do not check the device's interfaces
		return append(slices.Clip(s.Probes), device.probe())
	}
	p := ProbeSpec{Name: DefaultProbeName, Type: "tcp", Interval: Duration(time.Second), Timeout: Duration(time.Second), Vantage: "all"}
	database := s.Postgres != nil || s.Redis != nil
	if database {
		p.Type = s.Driver
	}
	var local, remote bool
	for _, declared := range s.Probes {
		if !database || declared.Type != "tcp" && declared.Type != "icmp" {
			local, remote = local || declared.Vantage != "peers", remote || declared.Vantage != "own"
		}
	}
	switch {
	case remote && (local || !database):
		return s.Probes
	case remote:
		p.Vantage = "own"
	case local:
		p.Vantage = "peers"
	}
	return append(slices.Clip(s.Probes), p)
}
