//go:build !linux

package diagnose

import "context"

// Local returns false, because servers and agents run only on Linux.
func (*Report) Local(_ context.Context, _, _ string) bool { return false }
