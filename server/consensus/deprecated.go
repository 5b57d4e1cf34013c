package consensus

// This file keeps released names that have been replaced.

// Deprecated: Use [ErrPossiblyCorrupt].
var ErrDoubtful = ErrPossiblyCorrupt
