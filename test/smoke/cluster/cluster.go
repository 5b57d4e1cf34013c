// Package cluster starts three servers and any number of agents from the built
// binaries, on loopback or on separate simulated hosts.
//
// It forwards to the launcher in internal/localcluster, for programs outside this
// module. Code in this module imports that package directly.
package cluster

import (
	"context"

	"github.com/forestall/forestall/internal/localcluster"
)

type (
	// Config describes the cluster that [Up] starts.
	Config = localcluster.Config
	// Host is a simulated host, such as a network namespace.
	Host = localcluster.Host
	// Cluster is a set of running servers and agents, with an admin client.
	Cluster = localcluster.Cluster
)

// Operator is the name passed to Config.On for the API client's host.
const Operator = localcluster.Operator

// Up starts the servers, waits for a leader, and starts the agents that cfg names. The
// caller must call Down, even after an error.
func Up(ctx context.Context, cfg Config) (*Cluster, error) { return localcluster.Up(ctx, cfg) }
