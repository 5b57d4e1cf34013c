package sites

import (
	"strings"
	"testing"
	"unicode"
)

// TestReachableInstancesAfterLeadershipTransfer writes one letter per voter, which names its site. w is a witness,
// and capitals are the voters that the new leader reaches.
func TestReachableInstancesAfterLeadershipTransfer(t *testing.T) {
	demand := Demand{"a": 3, "b": 1}
	for _, c := range []struct {
		to, voters string
		want       int
	}{
		{"w", "AABBW", 3},
		{"w", "aaBBW", 1},
		{"w", "AaBBW", 1}, // a has no majority with the witness
		{"w", "AaBbW", 0},
		{"c", "AABBCC", 4},
		{"c", "aaBBCC", 1},
		{"c", "AabbCC", 0},
	} {
		var servers []Server
		for _, r := range c.voters {
			site := strings.ToLower(string(r))
			servers = append(servers, Server{Site: site, Witness: site == "w", Voter: true, Healthy: unicode.IsUpper(r)})
		}
		if got := demand.ServedAfterTransfer(Server{Site: c.to, Witness: c.to == "w"}, servers); got != c.want {
			t.Errorf("%s reaching %s serves %d, want %d", c.to, c.voters, got, c.want)
		}
	}
}
