package owned

// This file keeps released names that have been replaced.

// Deprecated: Use [ProcessLister].
type Look = ProcessLister
