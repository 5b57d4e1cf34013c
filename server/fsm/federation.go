package fsm

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// RoleDatacenter is the role of a join token for another cluster or a witness.
const RoleDatacenter = "datacenter"

// Federation describes a federation (docs/adr/0309). The federation log, which holds the
// cross-site groups, has the authoritative record. Each member's own log has a copy of
// the member list, together with the rights that it grants.
type Federation struct {
	ID string `json:"id"` // random; empty if the cluster is not federated
	// Generation counts recoveries of the federation log, from 1. Seed is the server with
	// which this generation began.
	Generation  uint64       `json:"generation"`
	Seed        string       `json:"seed"`
	Datacenters []Datacenter `json:"datacenters,omitempty"`
	// Self is the name of this datacenter, unless it is that of its cluster.
	Self string `json:"self,omitempty"`

	// Log is true in the federation log. Automatic is true there if a majority of its
	// voters survives the loss of any one site.
	Log       bool `json:"log,omitempty"`
	Automatic bool `json:"automatic,omitempty"`
	// Rebuilding is true in a federation log that is being rebuilt from the nodes' inventories.
	// Reported lists the datacenters for which it no longer waits.
	Rebuilding bool     `json:"rebuilding,omitempty"`
	Reported   []string `json:"reported,omitempty"`

	// Access is the highest role of each other datacenter's users in this one.
	Access map[string]string `json:"access,omitempty"`
	// Environments lists the local environments that cross-site groups may use.
	Environments []forestall.EnvironmentID `json:"environments,omitempty"`
	// Shared lists the names that are reserved for cross-site groups, as of revision
	// Synced of the federation log.
	Shared []forestall.GroupID `json:"shared,omitempty"`
	Synced uint64              `json:"synced,omitempty"`
	// Unconfirmed lists the names that may belong to cross-site groups, after a restore.
	Unconfirmed []forestall.GroupID `json:"unconfirmed,omitempty"`

	// Outgoing holds exported groups until the other log has imported them. Received is
	// the Transfer.Index of the last import from each log, and Arrived is the revision
	// at which each group was imported.
	Outgoing []Transfer                   `json:"outgoing,omitempty"`
	Received map[string]uint64            `json:"received,omitempty"`
	Arrived  map[forestall.GroupID]uint64 `json:"arrived,omitempty"`

	Index uint64 `json:"index"` // increases with each change
}

// DatacenterName returns the name of this cluster in its federation.
func (s State) DatacenterName() string { return cmp.Or(s.Federation().Self, s.ClusterID()) }

// Datacenter is a member of a federation.
type Datacenter struct {
	Name string `json:"name"`
	// Cluster is the name in its certificates, unless that is Name. Several members may have the same.
	Cluster string   `json:"cluster,omitempty"`
	CA      string   `json:"ca"` // PEM trust bundle
	Servers []string `json:"servers,omitempty"`
	Witness bool     `json:"witness,omitempty"`
	Leaving bool     `json:"leaving,omitempty"`
	// Trusts holds the digest of each member's bundle, as this datacenter has stored it.
	Trusts     map[string]string `json:"trusts,omitempty"`
	Evacuation *Evacuation       `json:"evacuation,omitempty"`
}

// Evacuation is an operator's request to move all groups out of a datacenter.
type Evacuation struct {
	By     string    `json:"by"`
	Reason string    `json:"reason"`
	Since  time.Time `json:"since"`
}

// Datacenter returns the named member, or nil. The pointer refers into f.
func (f Federation) Datacenter(name string) *Datacenter {
	if i := slices.IndexFunc(f.Datacenters, func(d Datacenter) bool { return d.Name == name }); i >= 0 {
		return &f.Datacenters[i]
	}
	return nil
}

// Clone returns a copy of f whose own lists and maps can be modified.
func (f Federation) Clone() Federation {
	f.Datacenters, f.Environments, f.Reported = slices.Clone(f.Datacenters), slices.Clone(f.Environments), slices.Clone(f.Reported)
	f.Shared, f.Unconfirmed, f.Outgoing = slices.Clone(f.Shared), slices.Clone(f.Unconfirmed), slices.Clone(f.Outgoing)
	f.Access, f.Received, f.Arrived = maps.Collect(maps.All(f.Access)), maps.Collect(maps.All(f.Received)), maps.Collect(maps.All(f.Arrived))
	return f
}

// PutFederation replaces the federation record, provided that its Index is still current.
// A record without an ID ends the membership.
type PutFederation struct {
	Federation Federation `json:"federation"`
	// EpochFloor raises Cluster.EpochFloor. Agents store one highest epoch per group name,
	// whichever log issued it.
	EpochFloor uint64 `json:"epoch_floor,omitempty"`
	Message    string `json:"message,omitempty"` // for the event log; empty for bookkeeping
}

func (PutFederation) command() {}

const federationKey = "federation"

// Federation returns the federation record, or the zero value. It must not be modified.
func (s State) Federation() Federation {
	f, _ := s.federation.get(federationKey)
	return f
}

// SharedGroups returns the names of the groups that the federation log manages on this
// cluster's nodes.
func (s State) SharedGroups() []forestall.GroupID { return s.Federation().Shared }

// Shares reports whether id is one of SharedGroups.
func (s State) Shares(id forestall.GroupID) bool { return slices.Contains(s.SharedGroups(), id) }

// DatacenterOf returns the datacenter of an environment in the federation log, where it
// is the first element of the failure domain. In other logs it returns "".
func (s State) DatacenterOf(id forestall.EnvironmentID) string {
	if !s.Federation().Log {
		return ""
	}
	if e, _ := s.Environment(id); len(e.FailureDomain) > 0 {
		return e.FailureDomain[0]
	}
	return ""
}

func (t *tx) putFederation(c PutFederation) error {
	old, f := t.Federation(), c.Federation
	if f.Index != old.Index {
		return fmt.Errorf("the federation record has changed: %w", forestall.ErrConflict)
	}
	for _, id := range f.Shared {
		if g, ok := t.Group(id); ok && g.Recovery != nil && t.MayBeCrossSite(id) {
			t.forgetRestored(id)
		} else if ok {
			return refusef("group %s exists in this datacenter, so a cross-site group cannot use its name", id)
		}
	}
	if f.Automatic && !old.Automatic {
		// A member in another datacenter can prove the writer's lease expiry only after the writer
		// has confirmed a member list that includes it.
		for _, r := range t.resources.list("") {
			r.Joined = t.index
			t.putResource(r)
		}
	}
	t.cluster.EpochFloor = max(t.cluster.EpochFloor, c.EpochFloor)
	t.storeFederation(f)
	if c.Message != "" {
		t.emit(EventClusterChanged, info, forestall.Event{}, nil, "%s", c.Message)
	}
	t.advanceRebuild(old)
	return nil
}

func (t *tx) storeFederation(f Federation) {
	f.Index++
	t.federation.put(federationKey, f)
}

// checkNameFree rejects a new group if its name is, or may be, used by a cross-site group or
// by a group that is being transferred.
func (t *tx) checkNameFree(id forestall.GroupID) error {
	if t.Federation().Rebuilding {
		return refusef("group %s: the federation log is being rebuilt and is waiting for %s; see forestall federation status", id, strings.Join(t.Unreported(), ", "))
	}
	if t.MayBeCrossSite(id) {
		return refusef("group %s was cross-site before this datacenter was restored; rejoin the federation first (see forestall federation status)", id)
	}
	if t.Shares(id) || slices.Contains(t.Federation().InTransit(), id) {
		return fmt.Errorf("group %s is a cross-site group, or is being transferred; apply it again in a few seconds: %w", id, forestall.ErrBusy)
	}
	return nil
}

// overlayFederation restores the federation membership from a snapshot, unless the cluster has
// a newer record. It rejects a snapshot with a group that has since become cross-site.
func (t *tx) overlayFederation(old State) error {
	switch f, now := old.Federation(), t.Federation(); {
	case f.ID == "" || now.ID != "" || now.Index > 0 && len(now.Unconfirmed) == 0:
	case t.Has(federatedRecovery):
		t.restoreMembership(f)
	default:
		t.storeFederation(f)
	}
	for g := range old.Groups() {
		if _, assumed := t.Assumed(g.Spec.ID); assumed || t.Shares(g.Spec.ID) {
			return refusef("guard spec: %s has become a cross-site group since the snapshot; use a newer snapshot", g.Spec.ID)
		}
	}
	return nil
}

// storedFederation is the federation's part of a snapshot.
type storedFederation struct {
	Federation
	Delegations []Delegation `json:"delegations,omitempty"`
}

func (s State) encodeFederation() ([]byte, error) {
	if s.Federation().Index == 0 {
		return nil, nil
	}
	return json.Marshal(storedFederation{s.Federation(), s.Delegations()})
}

func (s *State) restoreFederation(b []byte) error {
	if len(b) == 0 {
		return nil
	}
	f, err := decodeRecord[storedFederation](b)
	s.federation.put(federationKey, f.Federation)
	for _, d := range f.Delegations {
		s.delegations.put(string(d.Group), d)
	}
	return err
}
