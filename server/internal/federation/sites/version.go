package sites

import "github.com/forestall/forestall/server/fsm"

// RaiseVersion returns the commands that raise the feature version of the federation log to the
// lowest among its members' clusters, or nil if there is nothing to raise. A member that is
// missing from versions holds the log back. The commands must be committed as one request,
// which fails if a member has joined meanwhile.
func RaiseVersion(log fsm.State, versions map[string]fsm.FeatureVersion) []fsm.Command {
	lowest, c := fsm.Newest, log.Cluster()
	for _, d := range log.Federation().Datacenters {
		lowest = min(lowest, versions[d.Name])
	}
	if lowest <= c.Rules {
		return nil
	}
	return []fsm.Command{fsm.PutFederation{Federation: log.Federation()}, fsm.InitCluster{ID: c.ID, LeaseTTL: c.LeaseTTL, Rules: lowest}}
}
