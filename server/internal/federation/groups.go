package federation

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/spec/conf"
	"github.com/forestall/forestall/internal/spec/discovered"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/migrate"
)

// reclaimAfter is how long a group must have used only one datacenter before it returns to that
// datacenter's log.
const reclaimAfter = 15 * time.Second

// ResolveSpec implements rpc.FederationBackend. Names without a datacenter belong to the one in
// which the request was made.
func (p *Participant) ResolveSpec(ctx context.Context, spec forestall.GroupSpec) (forestall.GroupSpec, error) {
	s := p.local.Raft.State()
	if s.Federation().ID == "" {
		return spec, nil
	}
	spec = sites.Rename(func(e forestall.EnvironmentID) forestall.EnvironmentID {
		if _, exists := s.Environment(e); exists {
			return e
		}
		return p.unqualified(e)
	}).Spec(spec)
	if p.Spans(spec) {
		return spec.AcrossDatacenters()
	}
	return spec, spec.Validate()
}

func (p *Participant) qualified(e forestall.EnvironmentID) forestall.EnvironmentID {
	return sites.Qualified(p.name(), e)
}

func (p *Participant) unqualified(e forestall.EnvironmentID) forestall.EnvironmentID {
	return forestall.EnvironmentID(strings.TrimPrefix(string(e), p.name()+"."))
}

func crossSiteSpec(log fsm.State, from string, spec forestall.GroupSpec) (forestall.GroupSpec, error) {
	spec, err := sites.Resolve(log, from).Spec(spec).AcrossDatacenters()
	if err != nil {
		return spec, err
	}
	if spec.Monitoring != nil && len(spec.Monitoring.Alerts) > 0 {
		return spec, &forestall.FieldError{Field: "monitoring.alerts", Remedy: "use monitoring.signals; Alertmanager alerts do not reach cross-site groups"}
	}
	for i, e := range sites.Named(spec) {
		if _, shared := log.Environment(e); !shared {
			datacenter, name := sites.Split(log.Federation(), e)
			field := "home"
			if i > 0 {
				field = fmt.Sprintf("standbys[%d].environment", i-1)
			}
			return spec, &forestall.FieldError{Field: field, Value: string(e), Remedy: fmt.Sprintf("use an environment that forestall federation status shows, or run in %s: forestall federation grant --share %s", datacenter, name)}
		}
	}
	return spec, spec.Validate()
}

// Spans reports whether a spec names another datacenter or depends on a cross-site group.
func (p *Participant) Spans(spec forestall.GroupSpec) bool {
	s := p.local.Raft.State()
	return slices.ContainsFunc(spec.DependsOn, s.Shares) || slices.ContainsFunc(sites.Named(spec), func(e forestall.EnvironmentID) bool {
		_, own := s.Environment(e)
		datacenter, _ := sites.Split(s.Federation(), e)
		return !own && datacenter != ""
	})
}

// ApplyGroup creates a cross-site group, or turns a running local group into one.
func (p *Participant) ApplyGroup(ctx context.Context, w rpc.Write, spec forestall.GroupSpec) (out rpc.Applied, err error) {
	err = p.exclusively(ctx, func() error {
		leader, err := p.describe(ctx, p.leader(), &forestallpb.DescribeLogRequest{})
		if err != nil {
			return err // an export would leave the group without a leader
		}
		for range 20 { // an outdated copy would take the group for a new one; the last entry may be Raft's own
			if _, known := p.State().Group(spec.ID); known || p.State().Index() >= leader.GetLastIndex() || !backoff.Sleep(ctx, 50*time.Millisecond) {
				break
			}
		}
		log := p.State()
		current := log.Index() >= leader.GetLastIndex() // an outdated copy cannot prove that nothing would change
		if spec, err = crossSiteSpec(log, p.name(), spec); err != nil {
			return err
		}
		if spec, err = p.withDefaultsOf(log, spec); err != nil {
			return err
		}
		exports, log, err := p.planExports(log, spec)
		if err != nil {
			return err
		}
		spec = migrate.WithDefaults(log, spec)
		put := fsm.PutGroup{Spec: spec, IfIndex: w.Etag}
		if out.Unchanged = current && len(exports) == 0 && log.LeavesGroup(put); !out.Unchanged {
			if log, err = sites.Try(log, put); err != nil {
				return err
			}
		}
		if !w.ValidateOnly && !out.Unchanged {
			for _, c := range exports {
				if _, err := p.local.Raft.Change(ctx, rpc.Write{Caller: w.Caller}, c); err != nil {
					return err
				}
				if err := p.completeExport(ctx); err != nil {
					return err
				}
			}
			actor := w.Caller.Name
			if w.Caller.Datacenter == "" {
				actor += "@" + p.name()
			}
			res, err := p.propose(ctx, fsm.Request{ID: w.RequestID, Actor: actor, Commands: []fsm.Command{put}})
			if err := errors.Join(err, res.Err, p.follow(ctx)); err != nil {
				return err
			}
			if now := p.State(); now.Index() >= res.Index {
				log = now
			}
		}
		out.Group, _ = log.Group(spec.ID)
		out.Warnings = log.LeaseWarnings(out.Group)
		out.Departures, out.CrossSite, out.Exposure = conf.Departures(spec), true, sites.Warning(log, out.Group, time.Now())
		return nil
	})
	return out, err
}

// withDefaultsOf gives a new group the safe defaults, and lets any other keep what the leader chose for it.
func (p *Participant) withDefaultsOf(log fsm.State, spec forestall.GroupSpec) (forestall.GroupSpec, error) {
	stored, exists := log.Group(spec.ID)
	if !exists {
		stored, exists = p.local.Raft.State().Group(spec.ID)
	}
	current := log.Has(fsm.SafeDefaults)
	if err := discovered.CheckProbeSecrets(stored.Spec, spec); err != nil && current {
		return spec, fmt.Errorf("group %s: %w: %w", spec.ID, forestall.ErrInvalid, err)
	}
	if !exists {
		return discovered.WithSafeChoices(nil, spec, current), nil
	}
	return discovered.WithSafeChoices(&stored.Spec, discovered.KeepTLS(stored.Spec, discovered.KeepSoftware(stored.Spec, spec)), current), nil
}

// planExports returns the commands that move the spec's group and its dependencies from the
// local log to the federation log. It also returns the federation log's state as it would be
// with them.
func (p *Participant) planExports(log fsm.State, spec forestall.GroupSpec) (exports []fsm.Command, _ fsm.State, _ error) {
	local := p.local.Raft.State()
	var covered []forestall.GroupID
	for _, id := range append([]forestall.GroupID{spec.ID}, spec.DependsOn...) {
		if _, own := local.Group(id); !own || slices.Contains(covered, id) {
			continue
		}
		if have, need := log.Cluster().Rules, local.Cluster().Rules; have < need { // the group's state may have fields that a member cannot read
			return nil, log, fmt.Errorf("%w: group %s cannot become cross-site while the federation log has feature version %d and %s has %d; upgrade the other members (see forestall federation status)",
				forestall.ErrRefused, id, have, p.name(), need)
		}
		c := fsm.ExportGroups{Group: id, To: sites.LogName}
		after, err := sites.Try(local, c)
		if err != nil {
			return nil, log, err
		}
		tr := after.Federation().Outgoing[0]
		tr.Index += uint64(len(exports))
		if err := p.checkRelayed(local, tr); err != nil {
			return nil, log, err
		}
		if log, err = sites.Try(log, fsm.ImportGroups{Transfer: sites.Rename(p.qualified).Transfer(tr)}); err != nil {
			return nil, log, err
		}
		exports, covered = append(exports, c), append(covered, local.UnitOf(id)...)
	}
	return exports, log, nil
}

// checkRelayed rejects a transfer if a node that runs or routes the groups is not connected to
// the federation.
func (p *Participant) checkRelayed(local fsm.State, tr fsm.Transfer) error {
	for _, g := range tr.Groups {
		if _, err := g.Spec.AcrossDatacenters(); err != nil && len(tr.Groups) > 1 {
			return fmt.Errorf("group %s, which depends_on links with this one: %w", g.Spec.ID, err)
		}
		for n := range local.Nodes() {
			routes := g.Spec.RoutedBy(n) && p.local.Agents.Connected(n.ID)
			hosts := slices.ContainsFunc(tr.Resources, func(r forestall.Resource) bool { return r.Node == n.ID })
			if (routes || hosts) && !p.relay.Relays(n.ID) {
				return fmt.Errorf("%w: node %s runs or routes %s but is not connected to the federation; share its environment (forestall federation grant --share %s), start or upgrade its agent, and check forestall federation status",
					forestall.ErrRefused, n.ID, g.Spec.ID, n.Environment)
			}
		}
	}
	return nil
}

// importRequest returns the request that imports transferred groups. Its ID is the same on
// each attempt, so a rejection is final, and the exporting log can then safely take the groups
// back.
func importRequest(tr fsm.Transfer) fsm.Request {
	return fsm.Request{ID: fmt.Sprintf("import-%s-%d", bundleDigest(tr.From), tr.Index), Actor: fsm.ActorLeader, Commands: []fsm.Command{fsm.ImportGroups{Transfer: tr}}}
}

func forgetTransfer(r *fsm.Federation, tr fsm.Transfer) {
	r.Outgoing = slices.DeleteFunc(r.Outgoing, func(o fsm.Transfer) bool { return o.Index == tr.Index && o.To == tr.To })
}

// completeExport passes exported groups to the federation log.
func (p *Participant) completeExport(ctx context.Context) error {
	outgoing := p.record().Outgoing
	if len(outgoing) == 0 {
		return nil
	}
	tr := outgoing[0]
	res, err := p.propose(ctx, importRequest(sites.Rename(p.qualified).Transfer(tr)))
	if err == nil && res.Err != nil {
		err = p.local.Raft.Commit(ctx, fsm.ActorLeader, fsm.ImportGroups{Transfer: tr})
	}
	if err != nil {
		return err
	}
	return errors.Join(res.Err, p.changeLocal(ctx, fsm.ActorLeader, "", func(r *fsm.Federation) error {
		forgetTransfer(r, tr)
		r.Synced = max(r.Synced, res.Index)
		return nil
	}))
}

// reclaim moves groups that have used only this datacenter for the given time back to the
// local log. since records when each group was first seen to use only this datacenter.
func (p *Participant) reclaim(ctx context.Context, since map[forestall.GroupID]time.Time, after time.Duration) error {
	if err := p.completeImport(ctx); err != nil {
		return err
	}
	log := p.State()
	maps.DeleteFunc(since, func(id forestall.GroupID, _ time.Time) bool { return !log.Confined(id, p.name()) })
	var refusals []error
	for g := range log.Groups() {
		id := g.Spec.ID
		if !p.State().Confined(id, p.name()) {
			continue
		}
		if since[id].IsZero() {
			since[id] = time.Now()
		}
		if time.Since(since[id]) < after {
			continue
		}
		c := fsm.ExportGroups{Group: id, To: p.name()}
		trial, err := sites.Try(p.State(), c)
		if outgoing := trial.Federation().Outgoing; err == nil {
			_, err = sites.Try(p.local.Raft.State(), fsm.ImportGroups{Transfer: sites.Rename(p.unqualified).Transfer(outgoing[len(outgoing)-1])})
		}
		if err != nil {
			refusals = append(refusals, err)
		} else if err := errors.Join(p.commit(ctx, fsm.ActorLeader, c), p.completeImport(ctx)); err != nil {
			return err
		}
	}
	return errors.Join(refusals...)
}

// completeImport takes the groups that the federation log has exported to this datacenter.
func (p *Participant) completeImport(ctx context.Context) error {
	for _, tr := range p.State().Federation().Outgoing {
		if tr.To != p.name() {
			continue
		}
		res, err := p.local.Raft.Propose(ctx, importRequest(sites.Rename(p.unqualified).Transfer(tr)))
		if err == nil && res.Err != nil {
			err = p.commit(ctx, fsm.ActorLeader, fsm.ImportGroups{Transfer: tr})
		}
		if err != nil {
			return err
		}
		return p.changeLog(ctx, fsm.ActorLeader, "", func(r *fsm.Federation) error { forgetTransfer(r, tr); return nil })
	}
	return nil
}
