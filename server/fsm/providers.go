package fsm

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// Launch records how a Host was created.
type Launch struct {
	Settings string `json:"settings,omitempty"` // see LaunchSettings
	Subnet   string `json:"subnet,omitempty"`   // set if the provider has several
	Attempt  int    `json:"attempt,omitempty"`  // number of subnets in which the same request has failed
}

// Launches records whether a provider delivers hosts that join.
type Launches struct {
	Proven  string `json:"proven,omitempty"`  // the LaunchSettings of the last new host that joined
	Failure string `json:"failure,omitempty"` // why a host has failed since then
	// TrialAfter is the earliest time at which a host is created only to test the provider.
	TrialAfter time.Time `json:"trial_after,omitzero"`
}

// Bill is the cost of all hosts of a provider from Since to Ledger.Until.
type Bill struct {
	Since  time.Time       `json:"since"`
	Total  int64           `json:"total,omitempty"` // in Money per hour times seconds
	Hourly forestall.Money `json:"hourly,omitempty"`
}

// LaunchSettings returns a digest of the settings that determine whether a new host joins.
func LaunchSettings(p *forestall.HostProvider) string {
	text, _ := json.Marshal([]any{p.Type, p.Servers, p.Setup, p.Command, p.Libvirt, p.EC2}) // strings cannot fail
	sum := sha256.Sum256(text)
	return fmt.Sprintf("%x", sum[:4])
}

// UnprovenLaunch returns why past launches do not show that e's provider can deliver a host, or "".
// If size is not empty, it also considers the last launch of that size.
func (s State) UnprovenLaunch(e forestall.Environment, size string) string {
	const failed = "the provider's last host failed: "
	l, _ := s.Ledger(e.ID)
	stopped := func(h Host) bool { return h.Environment == e.ID && h.State == HostStopped }
	switch {
	case l.Blocked[size].Failures > 0:
		return failed + l.Blocked[size].Reason
	case l.Launches.Failure != "":
		return failed + l.Launches.Failure
	case l.Boot == 0:
		return "the provider has never created a host"
	case l.Launches.Proven != "" && l.Launches.Proven != LaunchSettings(e.Provider) && !slices.ContainsFunc(s.Hosts(), stopped):
		return "the provider has not created a host since its settings changed"
	}
	return ""
}

// HostNeeded returns why an unreachable host must not be destroyed together with its resources,
// or "" if all of them can be replaced.
func (s State) HostNeeded(h Host) string {
	switch {
	case h.Kept != "":
		return h.Kept
	case h.Unverified:
		return "it has not reported since the cluster state was recovered"
	}
	for _, r := range s.ResourcesOn(h.ID) {
		if why := s.resourceNeeded(r); why != "" {
			return fmt.Sprintf("%s of group %s %s", r.ID, r.Group, why)
		}
	}
	if user := s.otherHostUsers()[h.ID]; user != "" {
		return "it is used by " + user
	}
	return ""
}

func (s State) resourceNeeded(r forestall.Resource) string {
	g, _ := s.Group(r.Group)
	op, _ := s.Operation(g.Operation)
	stateless := writerPolicy(g) == forestall.Multi && !g.Spec.Capabilities().HoldsData
	servesElsewhere := func(m forestall.Resource) bool {
		return m.Node != r.Node && m.IsActive() && m.Health == forestall.Healthy
	}
	switch {
	case g.Spec.Members() != nil:
		return "was not created by Forestall"
	case g.Recovery != nil:
		return "awaits the recovery of its group"
	case g.Deleting && HandBackMode(op) == "" && (stateless || r.Phase == forestall.Retiring || Reserve(r) && !mayWrite(r)):
		return ""
	case r.IsActive(), !stateless && mayWrite(r):
		return "may still be active"
	case r.Claim != "":
		return "is used by operation " + string(r.Claim)
	case !stateless && (r.Phase == forestall.Quarantine || r.Diverged || !r.StaleSince.IsZero()):
		return "may have writes that the primary lacks"
	case !slices.ContainsFunc(s.ResourcesOf(r.Group), servesElsewhere):
		return "may be the last usable copy"
	}
	return ""
}

// discardResources removes the node of an unreachable host with its resources. It runs in the
// entry that begins the destruction, so no failover can come between the check and the removal.
func (t *tx) discardResources(h Host) error {
	if why := t.HostNeeded(h); why != "" {
		return refusef("guard resources: host %s is unreachable, but %s", h.ID, why)
	}
	if _, joined := t.Node(h.ID); !joined {
		return nil
	}
	return t.deleteNode(DeleteNode{ID: h.ID, Gone: true})
}
