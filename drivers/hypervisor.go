package drivers

import "context"

// Resetter is a Driver that can reset a VM whose guest hangs.
type Resetter interface {
	// Reset presses the VM's reset button, and does not wait for the boot. It fails without a
	// change if the VM is not running, is being migrated or saved, or its guest responds.
	Reset(ctx context.Context, ref Ref) (Result, error)
}

// MemoryReporter is a Driver whose resources need a fixed amount of their host's memory.
type MemoryReporter interface {
	// FreeMemory returns forestall.HostReport.MemoryFree, which is at least 1 if it is known.
	FreeMemory(ctx context.Context) (int64, error)
}
