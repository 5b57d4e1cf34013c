package agent

import (
	"bytes"
	"context"
	"math/rand/v2"
	"net"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/internal/series/recording"
	"github.com/forestall/forestall/probes"
)

// maxProbes bounds the checks that one agent runs; the leader spreads them over
// the nodes, so that only a mistake comes near it.
const maxProbes = 1000

// maxAtOnce bounds the checks that run at a time. Where all of maxProbes wait for
// their deadlines of 1 s, each still has its turn within the TTL of evidence, 5 s.
const maxAtOnce = 256

// probing is one check of one resource, from here.
type probing struct {
	Resource forestall.ResourceID
	Group    forestall.GroupID
	Address  string
	Probe    forestall.ProbeSpec
	Spec     forestall.GroupSpec
	Own      bool

	// CrossSite is the resource's environment if its group is cross-site.
	CrossSite forestall.EnvironmentID

	encoded []byte // Spec as received, which determines Probe
}

// same compares two probes that have the same resource and name.
func (p probing) same(o probing) bool {
	return p.Address == o.Address && p.Own == o.Own && p.CrossSite == o.CrossSite && bytes.Equal(p.encoded, o.encoded)
}

// probings is what an assignment asks to be checked from this node.
func probings(a *assignment.Assignment) map[string]probing {
	out := map[string]probing{}
	for _, as := range a.Resources {
		r := as.Resource
		for _, p := range probes.Select(as.Spec, r, as.Own) {
			if len(out) >= maxProbes && !as.Own { // substituting for lost nodes must not displace the node's own probes
				continue
			}
			out[string(r.ID)+" "+p.Name] = probing{Resource: r.ID, Group: r.Group, Address: r.Address, Probe: p, Spec: as.Spec, Own: as.Own, encoded: as.EncodedSpec(), CrossSite: a.CrossSiteEnvironment(r)}
		}
	}
	return out
}

// probe runs one check on its own cadence until ctx ends. The first comes at a
// random moment of the first interval and the others are off by up to a tenth,
// so that many agents do not fall into step.
func (a *Agent) probe(ctx context.Context, p probing) {
	check := a.parts.Probes[p.Probe.Type]
	if check == nil {
		a.log.Error("probe type not supported by this agent; skipping the probe", "group", p.Group, "resource", p.Resource, "reason", p.Probe.Type)
		return
	}
	if err := a.cfg.allowPolicy().PermitProbe(p.Spec, p.Probe); err != nil {
		a.log.Error("skipping a probe", "group", p.Group, "resource", p.Resource, "reason", p.Probe.Name, "err", err)
		return
	}
	remote := a.isRemote(p.CrossSite)
	if remote {
		p.Probe.Timeout += wanProbeAllowance
	}
	every := max(p.Probe.Interval.D(), 100*time.Millisecond)
	wait := time.NewTimer(time.Duration(rand.Int64N(int64(every))))
	defer wait.Stop()
	host, port := splitAddress(p.Address)
	if !p.Own && conns.IsLoopback(host) && !conns.IsLoopback(a.cfg.Address) {
		return // the probe would reach this node instead of the resource
	}
	vars := forestall.ProbeVariables()
	vars["address"], vars["host"], vars["port"], vars["group"], vars["resource"] = p.Address, host, port, string(p.Group), string(p.Resource)
	target := probes.Target{Resource: p.Resource, Address: p.Address, Spec: p.Probe, Vars: vars, Group: p.Spec}
	defer a.ends.DeleteLabelValues(string(p.Group), string(p.Resource), p.Probe.Name)
	unclear := false
	for {
		select {
		case <-ctx.Done():
			return
		case <-wait.C:
		}
		select {
		case <-ctx.Done():
			return
		case a.probing <- struct{}{}:
		}
		wait.Reset(every - every/10 + time.Duration(rand.Int64N(int64(every/5)+1)))
		result := runProbe(ctx, check, target)
		<-a.probing
		if ctx.Err() != nil {
			return
		}
		if was := unclear; result.Verdict == probes.Inconclusive != was {
			if unclear = !was; unclear { // it gives no evidence, so nobody would learn of it
				a.log.Warn("probe is inconclusive", "group", p.Group, "resource", p.Resource, "reason", p.Probe.Name+": "+result.Reason)
			}
		}
		if !result.Ends.IsZero() {
			a.ends.WithLabelValues(string(p.Group), string(p.Resource), p.Probe.Name).Set(float64(result.Ends.Unix()))
		}
		a.probed.WithLabelValues(string(result.Verdict)).Inc()
		now := time.Now().UTC()
		if a.recorder != nil && !unclear {
			a.recorder.Add(recording.Entry{At: now, Resource: p.Resource, Subject: recording.SubjectOf(p.Spec), Probe: recording.ProbeOf(p.Probe.Name, result)})
		}
		found := a.evidence.ObserveProbe(p.Resource, p.Probe, result, now, p.Spec)
		if remote {
			found = verdictOnly(found, p.Probe.Name)
		}
		a.outbox.AddEvidence(found...)
	}
}

func runProbe(ctx context.Context, check probes.Probe, t probes.Target) probes.Result {
	ctx, cancel := context.WithTimeout(ctx, max(t.Spec.Timeout.D(), time.Millisecond))
	defer cancel()
	return check(ctx, t)
}

func splitAddress(address string) (host, port string) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return address, ""
	}
	return host, port
}
