package federation

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

// status describes the federation log. Only its leader knows the replication lag and
// the progress of evacuations. It also plans the evacuation of the datacenter named plan.
func (l *logReplica) status(plan string) *forestallpb.GetFederationResponse {
	log := l.Raft.State()
	out := &forestallpb.GetFederationResponse{AutomaticFailover: log.Federation().Automatic}
	if l.Raft.Leading() {
		out.Leader = wan.ParseMember(string(l.ID)).Name()
	}
	for _, d := range log.Federation().Datacenters {
		m := &forestallpb.Datacenter{Name: d.Name, Witness: d.Witness, Servers: int32(len(d.Servers)), Evacuated: d.Evacuation != nil}
		for _, member := range l.Raft.Servers() {
			if member.Voter && wan.ParseMember(member.Address).Datacenter == d.Name {
				m.Voters++
			}
		}
		for e := range log.Environments() {
			if log.DatacenterOf(e.ID) == d.Name {
				m.Environments = append(m.Environments, string(e.ID))
			}
		}
		if out.Leader != "" && (m.Evacuated || d.Name == plan) {
			m.Evacuation = l.planEvacuation(d)
		}
		out.Datacenters = append(out.Datacenters, m)
	}
	for g := range log.Groups() {
		e := sites.Expose(log, g, time.Now(), func(id forestall.ResourceID) *forestall.DataState {
			if o, ok := l.Evidence.Observed(id); ok && time.Since(o.At) <= evidence.TTL {
				return o.Data
			}
			return nil
		})
		out.Groups = append(out.Groups, &forestallpb.CrossSiteGroup{
			Id: string(g.Spec.ID), Epoch: g.Epoch, Owners: e.Owners, Standbys: e.Standbys,
			Rpo: e.RPO, Lag: convert.Duration(e.Lag), LagBytes: uint64(e.LagBytes), AutomaticFailover: e.Manual == "", Detail: e.Manual,
		})
	}
	return out
}

// GetFederation falls back on this server's copy of the log if the leader is unreachable.
func (svc service) GetFederation(ctx context.Context, _ *forestallpb.GetFederationRequest) (*forestallpb.GetFederationResponse, error) {
	out, record := &forestallpb.GetFederationResponse{}, svc.record()
	if r, err := svc.describe(ctx, svc.leader(), &forestallpb.DescribeLogRequest{Status: true}); err == nil {
		out = r.GetStatus()
	} else if log := svc.log.Load(); log != nil {
		out = log.status("")
	}
	if len(out.Datacenters) == 0 {
		for _, d := range record.Datacenters {
			out.Datacenters = append(out.Datacenters, &forestallpb.Datacenter{Name: d.Name, Witness: d.Witness, Servers: int32(len(d.Servers))})
		}
	}
	versions := svc.memberVersions(ctx)
	for _, d := range out.Datacenters {
		d.Reachable, d.Access, d.FeatureVersion = svc.reachable(d.GetName()), record.Access[d.GetName()], uint32(versions[d.GetName()])
		if d.Evacuated {
			d.Evacuation = append(d.Evacuation, svc.staying(d.GetName())...)
		}
	}
	out.FeatureVersion = uint32(svc.State().Cluster().Rules)
	out.Datacenter, out.Warnings = svc.name(), svc.problems()
	for _, alert := range svc.ownAlerts() {
		out.Warnings = append(out.Warnings, alert.Summary)
	}
	return out, nil
}

// problems describes what limits the federation, other than outages.
func (p *Participant) problems() (all []string) {
	local, log := p.local.Raft.State(), p.State()
	if !log.Federation().Log {
		return nil
	}
	if !log.Federation().Automatic {
		all = append(all, "cross-site failover is manual: add a witness or a third datacenter to break ties")
	}
	for g := range log.Groups() {
		if _, own := local.Group(g.Spec.ID); own && !p.assumed(g.Spec.ID) {
			all = append(all, fmt.Sprintf("cross-site group %s cannot run in %s, which has a local group of that name; delete one of them", g.Spec.ID, p.name()))
		}
	}
	_, warnings := sites.Publish(local, log)
	return slices.Concat(all, p.delegationProblems(local, log), warnings)
}
