package forestall

import "time"

// Capabilities describes what a group's driver supports and how the group's spec
// configures that support. Servers and agents use it instead of testing for a
// particular driver.
type Capabilities struct {
	// Driver is the driver's name in a group spec.
	Driver string `json:"driver"`
	// Kinds lists the resource kinds that the driver can run.
	Kinds []Kind `json:"kinds,omitempty"`
	// HoldsData is true if a failover can lose acknowledged writes.
	HoldsData bool `json:"holds_data,omitempty"`
	// Fenceable is true if the guardian can stop a resource when its lease expires.
	Fenceable bool `json:"fenceable,omitempty"`
	// Synchronous is true if the primary can wait for standbys before it
	// acknowledges a commit.
	Synchronous bool `json:"synchronous,omitempty"`
	// Adoption is true if the driver can take over a server that is already running.
	Adoption bool `json:"adoption,omitempty"`
	// Backups is true if the group can be restored from its own backups.
	Backups bool `json:"backups,omitempty"`
	// FromBackup is true if the group's first resource is created from a backup.
	FromBackup bool `json:"from_backup,omitempty"`
	// Rollouts is true if two releases can serve side by side.
	Rollouts bool `json:"rollouts,omitempty"`
	// FixedMembers is true if the spec lists the group's resources, which already exist.
	// The planner adopts them and never creates others. See GroupSpec.Members.
	FixedMembers bool `json:"-"`
	// Unmanaged is true if the driver never starts or stops a resource.
	Unmanaged bool `json:"-"`
	// RoleCommands is true if activation has effects outside the route, so that a resource
	// must be deactivated when traffic leaves it.
	RoleCommands bool `json:"-"`
	// SingleThreaded is true if one slow command blocks all clients.
	SingleThreaded bool `json:"-"`
	// StandbysResync is true if a standby replaces its data with that of a primary that has less.
	StandbysResync bool `json:"-"`
	// RejoinCopies is true if a former primary often needs a whole new copy. A rejoin then has the
	// time limit of a copy, and the driver limits its other waits.
	RejoinCopies bool `json:"-"`
	// UnloggedWrites is true if a primary may keep writes that its log lacks. No position then proves that
	// another copy contains a former primary's data.
	UnloggedWrites bool `json:"-"`
	// StandbysAreClients is true if standbys compete with clients for the primary's connections. After a
	// promotion, routers then queue clients until the synchronous standbys have connected.
	StandbysAreClients bool `json:"-"`
	// Volatile is true if the group's resources keep no log of their writes, so that a
	// crashed one restarts empty or from an older snapshot.
	Volatile bool `json:"-"`
	// Frozen is true if the spec makes the primary reject writes.
	Frozen bool `json:"-"`

	// Sync is the group's synchronous replication policy.
	Sync SyncPolicy `json:"-"`
	// Discoverable is true if clients can ask agents for the addresses of the group's standbys.
	Discoverable bool `json:"-"`
	// Adopt is the running server that the group takes over, or nil.
	Adopt *AdoptSpec `json:"-"`
	// AdoptReplicas lists the running replicas that the group takes over.
	AdoptReplicas []AdoptSpec `json:"-"`
	// Migration is set if resources are VMs, which move between nodes. It has no defaults.
	Migration *MigrationSpec `json:"-"`
	// SharedStorage is true if such a resource can restart on another node.
	SharedStorage bool `json:"-"`
	// ExternalPrimary is the address of the server outside Forestall that a new group replicates from.
	ExternalPrimary string `json:"-"`
	// Preflight is true if forestall preflight can check a server of this driver before its adoption.
	Preflight bool `json:"-"`
	// Keys names the driver's settings in advice to operators.
	Keys DriverKeys `json:"-"`
}

// DriverKeys holds the paths of a driver's settings in a group spec. A path is empty if the driver
// has no such setting.
type DriverKeys struct {
	Sync            string // sets SyncPolicy.Standbys
	SyncPolicy      string // sets SyncPolicy.Degrades
	Backups         string // sets Capabilities.Backups
	Restore         string // sets Capabilities.FromBackup
	ExternalPrimary string // sets Capabilities.ExternalPrimary
}

// SyncPolicy is a group's synchronous replication policy. The zero value means
// asynchronous replication.
type SyncPolicy struct {
	// Standbys is the number of standbys that must store a commit before the
	// primary acknowledges it.
	Standbys int
	// Degrades is true if the primary may wait for fewer standbys after too few
	// have been available for DegradeAfter.
	Degrades     bool
	DegradeAfter time.Duration
}

// Drivers returns the capabilities of every driver of this release.
func Drivers() []Capabilities {
	all := make([]Capabilities, len(driverTable))
	for i, d := range driverTable {
		all[i] = d.Capabilities
	}
	return all
}

// Capabilities returns the capabilities of the group's driver. An unknown driver
// gets the safe assumptions: it holds data and cannot be fenced. The caller must not
// modify Kinds or Adopt.
func (s GroupSpec) Capabilities() Capabilities {
	for _, d := range driverTable {
		if d.Driver != s.Driver {
			continue
		}
		if d.configure != nil {
			return d.configure(s, d.Capabilities)
		}
		return d.Capabilities
	}
	return Capabilities{Driver: s.Driver, HoldsData: true}
}
