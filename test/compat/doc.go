// Package compat checks that the interfaces of each release still exist: the Go
// API, protobuf definitions, REST routes, commands and flags, configuration keys and
// metric names. It also checks that the specs which a release accepts are still valid, and that
// stored specs keep their effective settings.
//
// It compares this tree with the records in testdata, so it builds no release. Run it with
// `make compat`, and record a new release with `make release-data`.
package compat
