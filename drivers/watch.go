package drivers

import "context"

// Watcher is a Driver for resources that it never starts or stops, so that any node with a
// network path can watch them.
type Watcher interface {
	// Watch prepares this node to take a resource over from another node. It does not change the
	// resource. ref.Role is a serving role if the resource may have been activated. Watch fails
	// if the resource does not work from here, unless ref.How is forestall.FenceImmediate.
	Watch(ctx context.Context, ref Ref) (Result, error)
	// Unwatch removes this node's state of a resource that is no longer assigned to it. It
	// ignores the resources of other drivers. Only ref.Resource and ref.Dir are set.
	Unwatch(ref Ref) error
}
