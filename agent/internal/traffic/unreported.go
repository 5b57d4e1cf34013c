package traffic

import (
	"maps"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/traffic"
)

// usualAtMost is the share of its requests that a group may fail without an outage.
const usualAtMost = 0.05

// unreported holds the failed requests of the reports that no leader has acknowledged. A new leader cannot
// tell them from the counters, and would miss an outage that ended before its election.
type unreported struct {
	last   map[forestall.GroupID]forestall.RouterStatus // on any stream
	failed map[uint64]map[forestall.GroupID]uint64      // by report
}

// begin starts report seq. The first of a stream inherits what the earlier streams have left.
func (u *unreported) begin(seq, acknowledged uint64) {
	if u.failed == nil {
		u.last, u.failed = map[forestall.GroupID]forestall.RouterStatus{}, map[uint64]map[forestall.GroupID]uint64{}
	}
	maps.DeleteFunc(u.failed, func(report uint64, _ map[forestall.GroupID]uint64) bool { return report <= acknowledged })
	for report, groups := range u.failed {
		if seq == 1 && report > 1 {
			delete(u.failed, report)
			for group, n := range groups {
				u.add(1, group, n)
			}
		}
	}
}

func (u *unreported) add(seq uint64, group forestall.GroupID, n uint64) {
	if u.failed[seq] == nil {
		u.failed[seq] = map[forestall.GroupID]uint64{}
	}
	u.failed[seq][group] += n
}

// note records that report seq lists st, and returns the value for st.Unreported.
func (u *unreported) note(seq uint64, st *forestall.RouterStatus) uint64 {
	last := u.last[st.Group]
	more := traffic.Between(&last, st)
	if n := more.Unserved(); n > 0 && float64(n) >= usualAtMost*float64(more.Asked) {
		u.add(seq, st.Group, n)
	}
	if u.last[st.Group] = *st; seq > 1 {
		return 0
	}
	return u.failed[1][st.Group]
}
