// Package smoke contains end-to-end tests that run the built programs with real
// processes, files, ports, certificates and signals on one machine. The tests use only
// public interfaces. They need the build tag smoke and the binaries from `make build`.
//
// FORESTALL_SMOKE_LONG=1 extends the control plane outage from 15 s to 60 s, and to 10
// minutes for databases. It also waits for a crashed Redis primary to load its data.
package smoke
