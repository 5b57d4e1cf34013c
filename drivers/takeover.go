package drivers

import (
	"context"

	"github.com/forestall/forestall/api/forestall"
)

// TakeoverChecker is a Driver that can tell whether its node could take over a group now.
//
// CheckTakeover uses the code with which a real move checks its prerequisites. It runs every
// few seconds and concurrently with the resource's tasks, so it must be cheap and change
// nothing, except that it may pull an image or test the container engine in the background. The spec has passed CheckFor. ref.Role selects the question:
//
//   - forestall.RoleStandby: could this node's standby ref.Resource be activated from ref.Tier?
//   - forestall.RoleNone: could this node receive the VM ref.VM.Definition or, if that is empty,
//     provision and activate a new instance? ref.Dir need not exist.
//   - An active role, only for a VM: could it leave this node? ref.VM.Node and ref.VM.Host name the
//     destination, if there is one. A Blocker then applies to every destination.
type TakeoverChecker interface {
	CheckTakeover(ctx context.Context, ref Ref) forestall.TakeoverFindings
}
