package agent

import (
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
)

// wanProbeAllowance is added to the timeout of a probe into another datacenter. A database
// probe needs about ten round trips to connect, log in and commit.
const wanProbeAllowance = forestall.Duration(time.Second)

func (a *Agent) isRemote(e forestall.EnvironmentID) bool {
	return e != "" && !strings.HasPrefix(string(e), a.node.Cluster+".")
}

// verdictOnly drops the latency forecast of a probe, which across datacenters describes the WAN.
func verdictOnly(all []forestall.Evidence, probe string) []forestall.Evidence {
	return slices.DeleteFunc(all, func(e forestall.Evidence) bool { return e.Signal != "probe."+probe })
}
