package follow

// This file keeps deprecated exported names for compatibility with earlier releases.

// Deprecated: Use [ErrUnreachable].
var ErrDeaf = ErrUnreachable
