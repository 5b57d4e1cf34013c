package drivers

import (
	"context"

	"github.com/forestall/forestall/api/forestall"
)

// Certifier signs a request for the certificate with which this node sends or receives a resource of the group. All
// values are in PEM format. It needs the leader.
type Certifier func(ctx context.Context, group forestall.GroupID, request []byte) (certificate, cas []byte, err error)

// Migrator is a Driver whose resources move between nodes and keep their identity.
// ref.VM holds the parameters. The protocol is in docs/adr/0305-vm-migration.md.
type Migrator interface {
	// Receive checks that this node can run the resource and prepares for its arrival. It
	// starts nothing. Activate later starts the resource if no migration has.
	Receive(ctx context.Context, ref Ref) (Result, error)
	// Migrate transfers the running resource to ref.VM.Node. After an error, the resource
	// runs on at most one of the two nodes, and only Settle shows on which.
	Migrate(ctx context.Context, ref Ref) (Result, error)
	// Settle ends any transfer from or to this node and returns Result.Presence. On the
	// destination, forestall.VMAbsent proves that the resource never ran there.
	//
	// If ref.Source is set, Settle changes nothing and checks node ref.VM.Node at that
	// address instead. It sets Result.Address if that host responds, and reports
	// forestall.VMRunning if the resource accepts connections. If the host only refuses
	// connections to its agent at ref.From, or may still be booting, Settle reports forestall.VMHalted without an address.
	//
	// If ref.VM.Node is empty, Settle changes nothing and reports forestall.VMRunning for
	// any copy with a process, even a paused one. It sets Result.Address if the copy runs,
	// and Result.Empty if the resource is known to have stopped here instead of moving away.
	// It reports forestall.VMInterrupted if the resource was last seen here before a reboot.
	// A task that starts the resource then has a node with a stopped copy in ref.From.
	Settle(ctx context.Context, ref Ref) (Result, error)
	// Vacate removes what remains on this node of a resource that is on another one. It
	// never stops a running resource or removes shared storage.
	Vacate(ctx context.Context, ref Ref) (Result, error)
}

// Resumer is a Driver whose resources are paused when their storage fails.
type Resumer interface {
	// Resume continues a resource that Monitor reports as forestall.PausedByIOError, and fails
	// if it is paused again. It never starts a resource or ends any other pause.
	Resume(ctx context.Context, ref Ref) (Result, error)
}
