package consensus

import (
	"testing"
	"time"

	"github.com/forestall/forestall/server/fsm"
)

func TestReusedRevisionDoesNotHideALostState(t *testing.T) {
	n, s, backup := &Node{machine: new(machine)}, fsm.New(), time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	lost, restored := backup.Add(time.Minute), backup.Add(time.Hour)
	for i, at := range []time.Time{backup, restored, restored.Add(time.Second)} {
		s, _, _ = s.Apply(uint64(i+1), fsm.Entry{At: at})
		n.machine.lineage.add(s, true)
	}
	if intact, lacks := n.Lacks(2, lost); !lacks || !intact.Equal(backup) {
		t.Errorf("the lost revision 2: missing is %t, intact until %s", lacks, intact)
	}
	if _, lacks := n.Lacks(2, restored); lacks {
		t.Error("the new revision 2 is reported as missing")
	}
}
