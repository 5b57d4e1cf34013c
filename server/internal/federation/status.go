package federation

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/internal/alerting"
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
			m.Evacuation, _ = l.planEvacuation(d)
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
	}
	out.FeatureVersion = uint32(svc.State().Cluster().Rules)
	out.Datacenter, out.Warnings = svc.cfg.Name, svc.problems()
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
			all = append(all, fmt.Sprintf("cross-site group %s cannot run in %s, which has a local group of that name; delete one of them", g.Spec.ID, p.cfg.Name))
		}
	}
	_, warnings := sites.Publish(local, log)
	return slices.Concat(all, p.delegationProblems(local, log), warnings)
}

// ownAlerts describes this datacenter's connection to the federation.
func (p *Participant) ownAlerts() (all []forestall.Alert) {
	record := p.record()
	for _, d := range record.Datacenters {
		if !p.reachable(d.Name) {
			all = append(all, forestall.Alert{Name: "DatacenterUnreachable", Subject: d.Name, Severity: "warning", Summary: fmt.Sprintf("%s is unreachable from %s", d.Name, p.cfg.Name)})
		}
	}
	if advice := p.rebuildAdvice(); advice != "" {
		all = append(all, forestall.Alert{Name: "StateRecovered", Subject: sites.LogName, Severity: "critical", Summary: advice})
	}
	switch {
	case p.leader().Address != "":
	case len(record.Unconfirmed) > 0:
		all = append(all, forestall.Alert{Name: "FederationLeaderLost", Severity: "critical", Summary: p.rejoinAdvice()})
	case record.ID != "":
		all = append(all, forestall.Alert{Name: "FederationLeaderLost", Severity: "critical", Summary: p.cfg.Name + " cannot reach a leader of the federation log, so only the cross-site groups that are delegated to it can fail over here; local groups are not affected"})
	}
	return all
}

// Alerts returns the alerts that a datacenter raises for the federation. They include
// those of the cross-site groups, so that each datacenter's receivers get them.
func (p *Participant) Alerts() []forestall.Alert {
	all := append(p.ownAlerts(), p.isolationAlerts()...)
	for _, a := range p.State().Alerts() {
		if (a.Group != "" || a.Name == alerting.EnvironmentLost) && a.Ended.IsZero() && !p.assumed(a.Group) && !slices.ContainsFunc(all, func(own forestall.Alert) bool { return own.Key() == a.Key() }) {
			all = append(all, forestall.Alert{Name: a.Name, Group: a.Group, Node: a.Node, Subject: a.Subject, Severity: a.Severity, Summary: a.Summary})
		}
	}
	return all
}

// AddCrossSite implements rpc.FederationBackend. Cross-site items follow the local ones.
func (p *Participant) AddCrossSite(ctx context.Context, method string, req, resp proto.Message) {
	if p.record().ID == "" {
		return
	}
	if r, ok := req.(interface{ GetGroup() string }); ok && r.GetGroup() != "" {
		return
	}
	if r, ok := resp.(interface{ GetNextPageToken() string }); ok && r.GetNextPageToken() != "" {
		return
	}
	switch out := resp.(type) {
	case *forestallpb.ListGroupsResponse:
		out.Groups = append(out.Groups, readLog(ctx, p, method, req, out).GetGroups()...)
	case *forestallpb.ListResourcesResponse:
		out.Resources = append(out.Resources, readLog(ctx, p, method, req, out).GetResources()...)
	case *forestallpb.GetNodeResponse:
		if more := readLog(ctx, p, method, req, out); p.State().DatacenterOf(forestall.EnvironmentID(more.GetNode().GetEnvironment())) == p.cfg.Name {
			out.Resources = append(out.Resources, more.GetResources()...)
		}
	case *forestallpb.ListOperationsResponse:
		out.Operations = append(out.Operations, readLog(ctx, p, method, req, out).GetOperations()...)
	case *forestallpb.ListHoldsResponse:
		more := readLog(ctx, p, method, req, out)
		out.Holds, out.Storms = append(out.Holds, p.unmirrored(more.GetHolds())...), append(out.Storms, more.GetStorms()...)
	case *forestallpb.ListGroupSummariesResponse:
		r, _ := proto.Clone(req).(*forestallpb.ListGroupSummariesRequest)
		last := r.Offset+int32(len(out.Groups)) >= out.Total
		r.Offset = max(0, r.Offset-out.Total)
		more := readLog(ctx, p, method, r, out)
		if out.Total += more.GetTotal(); last {
			out.Groups = append(out.Groups, more.GetGroups()...)
		}
		if size := int(r.GetPageSize()); size > 0 {
			out.Groups = out.Groups[:min(size, len(out.Groups))]
		}
	case *forestallpb.GetStatusResponse:
		p.addStatus(out, readLog(ctx, p, method, req, out))
	}
}

// unmirrored omits the copies of this datacenter's own holds.
func (p *Participant) unmirrored(holds []*forestallpb.Hold) []*forestallpb.Hold {
	return slices.DeleteFunc(holds, func(h *forestallpb.Hold) bool { return strings.HasSuffix(h.GetActor(), " in "+p.cfg.Name) })
}

func (p *Participant) addStatus(out, more *forestallpb.GetStatusResponse) {
	add := func(into, from []*forestallpb.GroupsInState) []*forestallpb.GroupsInState {
		for _, x := range from {
			if i := slices.IndexFunc(into, func(y *forestallpb.GroupsInState) bool { return x.GetState() == y.GetState() }); i >= 0 {
				into[i].Count, into[i].Groups = into[i].Count+x.GetCount(), append(into[i].Groups, x.GetGroups()...)
			} else {
				into = append(into, x)
			}
		}
		return into
	}
	out.Groups, out.OperationsRunning = out.Groups+more.GetGroups(), out.OperationsRunning+more.GetOperationsRunning()
	out.Holds, out.Storms = append(out.Holds, p.unmirrored(more.GetHolds())...), append(out.Storms, more.GetStorms()...)
	out.GroupStates, out.ConfigStates = add(out.GroupStates, more.GetGroupStates()), add(out.ConfigStates, more.GetConfigStates())
	out.ProtectionStates = add(out.ProtectionStates, more.GetProtectionStates())
	var names []string
	for _, d := range p.record().Datacenters {
		if !p.reachable(d.Name) {
			d.Name += " (UNREACHABLE)"
		}
		names = append(names, d.Name)
	}
	out.Federation = append([]string{strings.Join(names, ", ")}, p.problems()...)
	if slices.ContainsFunc(more.GetGroupStates(), func(in *forestallpb.GroupsInState) bool { return in.GetState() == staleState }) {
		out.Federation = append(out.Federation, "the state of cross-site groups is stale: the leader of the federation log is unreachable")
	}
}

// readLog repeats a read on the federation log, and returns all pages as one response of the same
// type as like. If the leader is slow, it reads this server's copy: a WAN failure must not break
// local lists.
func readLog[M proto.Message](ctx context.Context, p *Participant, method string, req proto.Message, like M) (all M) {
	if len(p.record().Shared) == 0 {
		return all
	}
	defer func() { omitAssumed(p.local.Raft.State(), all) }()
	req = proto.Clone(req)
	set := func(name protoreflect.Name, value string) {
		if field := req.ProtoReflect().Descriptor().Fields().ByName(name); field != nil {
			req.ProtoReflect().Set(field, protoreflect.ValueOfString(value))
		}
	}
	read := func(from wan.Member) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		conn, err := p.network.Client(wan.Log, from.Datacenter, from.Address)
		all, _ = like.ProtoReflect().New().Interface().(M)
		for set("page_token", ""); err == nil; {
			page := like.ProtoReflect().New().Interface()
			err = conn.Invoke(ctx, method, req, page)
			proto.Merge(all, page)
			paged, ok := page.(interface{ GetNextPageToken() string })
			if !ok || paged.GetNextPageToken() == "" {
				break
			}
			set("page_token", paged.GetNextPageToken())
		}
		return err
	}
	if leader := p.leader(); leader.Address != "" && read(leader) == nil {
		return all
	}
	set("consistency", string(rpc.Stale))
	if err := read(wan.Member{Datacenter: p.cfg.Name, Address: p.cfg.Address}); err != nil {
		p.local.Log.Debug("cross-site groups are missing from a response", "method", method, "err", err)
	}
	markStale(all)
	return all
}
