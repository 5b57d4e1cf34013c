// Package upgrades finds the stored specs whose meaning a higher cluster feature version would
// change. The leader does not enable such a version automatically (docs/adr/0176).
package upgrades

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/raftlog"
	"github.com/forestall/forestall/server/scheduler"
)

// change is the new meaning of one group's spec.
type change struct {
	group   forestall.GroupID
	version fsm.FeatureVersion
	field   string
	effect  string
	remedy  string // the edit that keeps the present meaning
}

// redefinitions lists every field whose meaning depends on the feature version. describe gets a
// spec with its defaults, and returns no effect if the group would behave as before.
var redefinitions = []struct {
	version  fsm.FeatureVersion
	field    string
	describe func(fsm.State, forestall.GroupSpec) (effect, remedy string)
}{
	{fsm.Topologies, "standbys", permanentRules},
	{fsm.GroupRollouts, "instances", surplusUnderAuto},
	{fsm.DeclaredInstances, "instances", surplusWithoutAuto},
}

func permanentRules(_ fsm.State, spec forestall.GroupSpec) (effect, remedy string) {
	standbys := scheduler.DeclaredStandbys(spec, spec.Home)
	if len(standbys) == 0 {
		return "", ""
	}
	return fmt.Sprintf("its permanent standby rules stop being alternatives, and it keeps the %d standbys of all of them", len(standbys)),
		"remove when.always from the rules that are only fallbacks"
}

func surplusUnderAuto(s fsm.State, spec forestall.GroupSpec) (effect, remedy string) {
	return surplusInstances(s, spec, cmp.Or(spec.Policy.AutonomyFor[forestall.Rollout], spec.Policy.Autonomy) == forestall.Auto)
}

func surplusWithoutAuto(s fsm.State, spec forestall.GroupSpec) (effect, remedy string) {
	p := spec.Policy
	return surplusInstances(s, spec, p.AutonomyFor[forestall.Rollout] == "" && (p.Autonomy == forestall.Recommend || p.Autonomy == forestall.Approve))
}

func surplusInstances(s fsm.State, spec forestall.GroupSpec, removed bool) (effect, remedy string) {
	steady := func(r forestall.Resource) bool { return r.IsActive() && r.Claim == "" }
	active := len(slices.DeleteFunc(s.ResourcesOf(spec.ID), func(r forestall.Resource) bool { return !steady(r) }))
	if active <= spec.Instances || !spec.RollsOutChanges() || !removed {
		return "", ""
	}
	return fmt.Sprintf("its %d active instances are automatically reduced to the %d of its spec", active, spec.Instances),
		fmt.Sprintf("set instances: %d, or policy.autonomy_for.rollout: recommend", active)
}

// changes returns what raising the feature version of s to the given one would change.
func changes(s fsm.State, to fsm.FeatureVersion) (all []change) {
	for _, r := range redefinitions {
		if s.Has(r.version) || r.version > to {
			continue
		}
		for g := range s.Groups() {
			if effect, remedy := r.describe(s, g.Spec.WithDefaults()); effect != "" && !g.Deleting {
				all = append(all, change{g.Spec.ID, r.version, r.field, effect, remedy})
			}
		}
	}
	return all
}

// Limit returns the highest feature version at which every spec in s keeps its meaning.
func Limit(s fsm.State) fsm.FeatureVersion {
	limit := fsm.Newest
	for _, c := range changes(s, fsm.Newest) {
		limit = min(limit, c.version-1)
	}
	return limit
}

// Alerts returns an alert for each spec that holds the feature version back.
func Alerts(s fsm.State) (all []forestall.Alert) {
	command := "forestall server raise-version"
	if s.Federation().Log {
		command += " --datacenter " + sites.LogName
	}
	for _, c := range changes(s, fsm.Newest) {
		all = append(all, forestall.Alert{Name: "FeatureVersionHeld", Severity: "warning", Group: c.group, Subject: c.field, Summary: fmt.Sprintf(
			"group %s holds back feature version %d, at which %s; %s, or accept the change with: %s", c.group, c.version, c.effect, c.remedy, command)})
	}
	return all
}

// Raise raises the feature version of a log to one that all its servers support, whatever that changes.
func Raise(ctx context.Context, log *raftlog.Log, w rpc.Write, to fsm.FeatureVersion) (*forestallpb.RaiseFeatureVersionResponse, error) {
	s := log.State()
	c := s.Cluster()
	out := &forestallpb.RaiseFeatureVersionResponse{From: uint32(max(c.Rules, 1)), To: uint32(max(c.Rules, to))}
	for _, c := range changes(s, to) {
		out.Changes = append(out.Changes, fmt.Sprintf("group %s: %s", c.group, c.effect))
	}
	switch {
	case c.Rules == fsm.Newest:
		return out, nil
	case to <= c.Rules:
		return nil, fmt.Errorf("raise feature version %d: %w: not every server is known to support a higher one; upgrade and start them all, and in a federation raise the datacenters first", c.Rules, forestall.ErrRefused)
	}
	commands := []fsm.Command{fsm.InitCluster{ID: c.ID, LeaseTTL: c.LeaseTTL, Rules: to}}
	if s.Federation().Log {
		commands = sites.RaiseVersionTo(s, to)
	}
	if _, err := log.Change(ctx, w, commands...); err != nil {
		return nil, err
	}
	return out, nil
}
