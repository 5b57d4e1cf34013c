// Package redis checks that a Redis group keeps its data when hosts lose power or are cut off. It runs
// the built programs on hosts in namespaces, and needs root. Run it with `make test-redis`.
package redis
