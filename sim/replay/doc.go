// Package replay tests real servers (Raft, serf, gRPC, REST and TLS) under
// reproducible faults that are generated from a seed. Its test binary is built for
// WebAssembly and run by the wasi command, where a second seed fixes goroutine
// scheduling and all other randomness.
//
// The package contains only tests. It runs no agents, because they need Linux system
// calls.
package replay
