// Package compat checks that the interfaces of a release still exist: the Go
// API, protobuf definitions, REST routes, commands and flags, configuration keys and
// metric names.
//
// Run the tests with `make compat`, which builds each release and names its directory in
// FORESTALL_RELEASE. That target also runs the stored-data test in test/smoke.
package compat
