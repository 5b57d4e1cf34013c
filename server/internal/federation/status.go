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

// describeFederation describes the federation log. Only its leader knows the replication lag and
// the progress of evacuations. It also plans the evacuation of the datacenter named plan.
func (s *logReplica) describeFederation(plan string) *forestallpb.GetFederationResponse {
	log := s.Raft.State()
	out := &forestallpb.GetFederationResponse{AutomaticFailover: log.Federation().Automatic}
	if s.Raft.Leading() {
		out.Leader = wan.ParseMember(string(s.ID)).Name()
	}
	for _, d := range log.Federation().Datacenters {
		m := &forestallpb.Datacenter{Name: d.Name, Witness: d.Witness, Servers: int32(len(d.Servers)), Evacuated: d.Evacuation != nil}
		for _, member := range s.Raft.Servers() {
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
			m.Evacuation, _ = s.planEvacuation(d)
		}
		out.Datacenters = append(out.Datacenters, m)
	}
	for g := range log.Groups() {
		e := sites.Expose(log, g, time.Now(), func(id forestall.ResourceID) *forestall.DataState {
			if o, ok := s.Evidence.Observed(id); ok && time.Since(o.At) <= evidence.TTL {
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
func (a federationAPI) GetFederation(ctx context.Context, _ *forestallpb.GetFederationRequest) (*forestallpb.GetFederationResponse, error) {
	out, record := &forestallpb.GetFederationResponse{}, a.record()
	if r, err := a.describe(ctx, a.leader(), &forestallpb.DescribeLogRequest{Status: true}); err == nil {
		out = r.GetStatus()
	} else if log := a.log.Load(); log != nil {
		out = log.describeFederation("")
	}
	if len(out.Datacenters) == 0 {
		for _, d := range record.Datacenters {
			out.Datacenters = append(out.Datacenters, &forestallpb.Datacenter{Name: d.Name, Witness: d.Witness, Servers: int32(len(d.Servers))})
		}
	}
	versions := a.memberVersions(ctx)
	for _, d := range out.Datacenters {
		d.Reachable, d.Access, d.FeatureVersion = a.reachable(d.GetName()), record.Access[d.GetName()], uint32(versions[d.GetName()])
	}
	out.FeatureVersion = uint32(a.State().Cluster().Rules)
	out.Datacenter, out.Warnings = a.cfg.Name, a.problems()
	for _, alert := range a.ownAlerts() {
		out.Warnings = append(out.Warnings, alert.Summary)
	}
	return out, nil
}

// problems describes what limits the federation, other than outages.
func (f *Participant) problems() (all []string) {
	local, log := f.local.Raft.State(), f.State()
	if !log.Federation().Log {
		return nil
	}
	if !log.Federation().Automatic {
		all = append(all, "cross-site failover is manual: add a witness or a third datacenter to break ties")
	}
	for g := range log.Groups() {
		if _, own := local.Group(g.Spec.ID); own && !f.assumed(g.Spec.ID) {
			all = append(all, fmt.Sprintf("cross-site group %s cannot run in %s, which has a local group of that name; delete one of them", g.Spec.ID, f.cfg.Name))
		}
	}
	_, warnings := sites.Publish(local, log)
	return slices.Concat(all, f.delegationProblems(local, log), warnings)
}

// ownAlerts describes this datacenter's connection to the federation.
func (f *Participant) ownAlerts() (all []forestall.Alert) {
	record := f.record()
	for _, d := range record.Datacenters {
		if !f.reachable(d.Name) {
			all = append(all, forestall.Alert{Name: "DatacenterUnreachable", Subject: d.Name, Severity: "warning", Summary: fmt.Sprintf("%s is unreachable from %s", d.Name, f.cfg.Name)})
		}
	}
	if advice := f.rebuildAdvice(); advice != "" {
		all = append(all, forestall.Alert{Name: "StateRecovered", Subject: sites.LogName, Severity: "critical", Summary: advice})
	}
	switch {
	case f.leader().Address != "":
	case len(record.Unconfirmed) > 0:
		all = append(all, forestall.Alert{Name: "FederationLeaderLost", Severity: "critical", Summary: f.rejoinAdvice()})
	case record.ID != "":
		all = append(all, forestall.Alert{Name: "FederationLeaderLost", Severity: "critical", Summary: f.cfg.Name + " cannot reach a leader of the federation log, so only the cross-site groups that are delegated to it can fail over here; local groups are not affected"})
	}
	return all
}

// Alerts returns the alerts that a datacenter raises for the federation. They include
// those of the cross-site groups, so that each datacenter's receivers get them.
func (f *Participant) Alerts() []forestall.Alert {
	all := append(f.ownAlerts(), f.isolationAlerts()...)
	for _, a := range f.State().Alerts() {
		if (a.Group != "" || a.Name == alerting.EnvironmentLost) && a.Ended.IsZero() && !f.assumed(a.Group) && !slices.ContainsFunc(all, func(own forestall.Alert) bool { return own.Key() == a.Key() }) {
			all = append(all, forestall.Alert{Name: a.Name, Group: a.Group, Node: a.Node, Subject: a.Subject, Severity: a.Severity, Summary: a.Summary})
		}
	}
	return all
}

// AddCrossSite implements rpc.FederationBackend. Cross-site items follow the local ones.
func (f *Participant) AddCrossSite(ctx context.Context, method string, req, resp proto.Message) {
	if f.record().ID == "" {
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
		out.Groups = append(out.Groups, readLog(ctx, f, method, req, out).GetGroups()...)
	case *forestallpb.ListResourcesResponse:
		out.Resources = append(out.Resources, readLog(ctx, f, method, req, out).GetResources()...)
	case *forestallpb.GetNodeResponse:
		if more := readLog(ctx, f, method, req, out); f.State().DatacenterOf(forestall.EnvironmentID(more.GetNode().GetEnvironment())) == f.cfg.Name {
			out.Resources = append(out.Resources, more.GetResources()...)
		}
	case *forestallpb.ListOperationsResponse:
		out.Operations = append(out.Operations, readLog(ctx, f, method, req, out).GetOperations()...)
	case *forestallpb.ListHoldsResponse:
		more := readLog(ctx, f, method, req, out)
		out.Holds, out.Storms = append(out.Holds, f.unmirrored(more.GetHolds())...), append(out.Storms, more.GetStorms()...)
	case *forestallpb.ListGroupSummariesResponse:
		r, _ := proto.Clone(req).(*forestallpb.ListGroupSummariesRequest)
		last := r.Offset+int32(len(out.Groups)) >= out.Total
		r.Offset = max(0, r.Offset-out.Total)
		more := readLog(ctx, f, method, r, out)
		if out.Total += more.GetTotal(); last {
			out.Groups = append(out.Groups, more.GetGroups()...)
		}
		if size := int(r.GetPageSize()); size > 0 {
			out.Groups = out.Groups[:min(size, len(out.Groups))]
		}
	case *forestallpb.GetStatusResponse:
		f.addStatus(out, readLog(ctx, f, method, req, out))
	}
}

// unmirrored omits the copies of this datacenter's own holds.
func (f *Participant) unmirrored(holds []*forestallpb.Hold) []*forestallpb.Hold {
	return slices.DeleteFunc(holds, func(h *forestallpb.Hold) bool { return strings.HasSuffix(h.GetActor(), " in "+f.cfg.Name) })
}

func (f *Participant) addStatus(out, more *forestallpb.GetStatusResponse) {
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
	out.Holds, out.Storms = append(out.Holds, f.unmirrored(more.GetHolds())...), append(out.Storms, more.GetStorms()...)
	out.GroupStates, out.ConfigStates = add(out.GroupStates, more.GetGroupStates()), add(out.ConfigStates, more.GetConfigStates())
	out.ProtectionStates = add(out.ProtectionStates, more.GetProtectionStates())
	var names []string
	for _, d := range f.record().Datacenters {
		if !f.reachable(d.Name) {
			d.Name += " (UNREACHABLE)"
		}
		names = append(names, d.Name)
	}
	out.Federation = append([]string{strings.Join(names, ", ")}, f.problems()...)
	if slices.ContainsFunc(more.GetGroupStates(), func(in *forestallpb.GroupsInState) bool { return in.GetState() == staleState }) {
		out.Federation = append(out.Federation, "the state of cross-site groups is stale: the leader of the federation log is unreachable")
	}
}

// readLog repeats a read on the federation log, and returns all pages as one response of the same
// type as like. If the leader is slow, it reads this server's copy: a WAN failure must not break
// local lists.
func readLog[M proto.Message](ctx context.Context, f *Participant, method string, req proto.Message, like M) (all M) {
	if len(f.record().Shared) == 0 {
		return all
	}
	defer func() { omitAssumed(f.local.Raft.State(), all) }()
	req = proto.Clone(req)
	set := func(name protoreflect.Name, value string) {
		if field := req.ProtoReflect().Descriptor().Fields().ByName(name); field != nil {
			req.ProtoReflect().Set(field, protoreflect.ValueOfString(value))
		}
	}
	read := func(from wan.Member) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		conn, err := f.network.Client(wan.Log, from.Datacenter, from.Address)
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
	if leader := f.leader(); leader.Address != "" && read(leader) == nil {
		return all
	}
	set("consistency", string(rpc.Stale))
	if err := read(wan.Member{Datacenter: f.cfg.Name, Address: f.cfg.Address}); err != nil {
		f.local.Log.Debug("cross-site groups are missing from a response", "method", method, "err", err)
	}
	markStale(all)
	return all
}
