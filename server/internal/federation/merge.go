package federation

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

// summariesPerRead is the largest page of group summaries that the API returns.
const summariesPerRead = 1000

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
		if more := readLog(ctx, p, method, req, out); p.State().DatacenterOf(forestall.EnvironmentID(more.GetNode().GetEnvironment())) == p.name() {
			out.Resources = append(out.Resources, more.GetResources()...)
		}
	case *forestallpb.ListOperationsResponse:
		out.Operations = append(out.Operations, readLog(ctx, p, method, req, out).GetOperations()...)
	case *forestallpb.ListHoldsResponse:
		more := readLog(ctx, p, method, req, out)
		out.Holds, out.Storms = append(out.Holds, p.unmirrored(more.GetHolds())...), append(out.Storms, more.GetStorms()...)
	case *forestallpb.ListGroupSummariesResponse:
		r, _ := proto.Clone(req).(*forestallpb.ListGroupSummariesRequest)
		for r.Offset, r.PageSize = 0, summariesPerRead; ; r.Offset += summariesPerRead {
			more := readLog(ctx, p, method, r, out)
			if out.Groups = append(out.Groups, more.GetGroups()...); r.Offset+summariesPerRead >= more.GetTotal() {
				break
			}
		}
	case *forestallpb.GetStatusResponse:
		p.addStatus(out, readLog(ctx, p, method, req, out))
	}
}

// unmirrored removes from holds the federation log's copies of this datacenter's own pause,
// maintenance and kill-switch settings.
func (p *Participant) unmirrored(holds []*forestallpb.Hold) []*forestallpb.Hold {
	return slices.DeleteFunc(holds, func(h *forestallpb.Hold) bool { return strings.HasSuffix(h.GetActor(), " in "+p.name()) })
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
	if err := read(wan.Member{Datacenter: p.name(), Address: p.cfg.Address}); err != nil {
		p.local.Log.Debug("cross-site groups are missing from a response", "method", method, "err", err)
	}
	markStale(all)
	return all
}
