// Package partialfaults tests the built programs with a matrix of real workloads and faults,
// and with broken observers. Groups have the default settings apart from autonomy: auto. The
// tests need root; run them with make test-partial-faults.
package partialfaults
