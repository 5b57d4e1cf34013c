package follow

// This file keeps released names that have been replaced.

// Deprecated: Use [ErrUnreachable].
var ErrDeaf = ErrUnreachable
