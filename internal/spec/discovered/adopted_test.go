package discovered

import (
	"maps"
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

func TestEachAdoptedVisitsMySQLServers(t *testing.T) {
	spec := forestall.GroupSpec{MySQL: &forestall.MySQLSpec{Adopt: &forestall.MySQLAdoptSpec{Node: "a"}, AdoptReplicas: []forestall.MySQLAdoptSpec{{Node: "b", Port: 3307}}}}
	got := map[forestall.NodeID]int{}
	EachAdopted(spec, func(node forestall.NodeID, port int) { got[node] = port })
	if !maps.Equal(got, map[forestall.NodeID]int{"a": 3306, "b": 3307}) {
		t.Error(got)
	}
}
