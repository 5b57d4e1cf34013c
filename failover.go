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

// EffectiveProbes returns the probes that agents run for the group. A group without
// probes gets its driver's default: the probe type with the driver's name, or else a TCP
// connect. If all declared probes run only on the resource's own node, other nodes run
// the default probe, so that the loss of a host is still detected.
func (s GroupSpec) EffectiveProbes() []ProbeSpec {
	if slices.ContainsFunc(s.Probes, func(p ProbeSpec) bool { return p.Vantage != "own" }) {
		return s.Probes
	}
	p := ProbeSpec{Name: DefaultProbeName, Type: "tcp", Interval: Duration(time.Second), Timeout: Duration(time.Second), Vantage: "all"}
	if s.Postgres != nil || s.Redis != nil {
		p.Type = s.Driver
	}
	if len(s.Probes) > 0 {
		p.Vantage = "peers"
	}
	return append(slices.Clip(s.Probes), p)
}
