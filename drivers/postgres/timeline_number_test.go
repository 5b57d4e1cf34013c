package postgres

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/forestall/forestall/drivers"
)

// Any member is promoted in any epoch, however long ago it replicated, and promotions are lost or repeated.
func TestTimelineNumbersAlwaysIncrease(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type member struct {
			timelines
			seen epochTimeline
		}
		ref := drivers.Ref{Epoch: rapid.Uint64Range(1, 5000).Draw(t, "first epoch")}
		var first member
		highest := first.promote(ref, epochTimeline{Timeline: rapid.Uint32Range(1, 90).Draw(t, "adopted timeline")})
		first.seen = first.Promoted
		standby := member{timelines{Reserved: first.Reserved}, first.seen}
		members, repeats := []*member{&first, new(member), new(member)}, 0
		*members[1], *members[2] = standby, standby
		for range 20 {
			ref.Epoch += rapid.SampledFrom([]uint64{1, 1, 1, 2, delegatedEpochs + 1}).Draw(t, "epochs")
			m := rapid.SampledFrom(members).Draw(t, "primary")
			for again := true; again; {
				next := m.promote(ref, m.seen)
				if next <= highest || m.seen.Epoch+1 == ref.Epoch && next != highest+1 {
					t.Fatalf("epoch %d: timeline %d follows %d on a server at %+v", ref.Epoch, next, highest, m.seen)
				}
				highest, m.seen.Timeline = next, next
				if again = repeats < timelinesPerEpoch-1 && rapid.Bool().Draw(t, "repeated"); again {
					repeats++
				}
			}
			if rapid.Bool().Draw(t, "lost") {
				continue
			}
			m.seen.Epoch = ref.Epoch
			for _, other := range members {
				if rapid.Bool().Draw(t, "replicates") {
					other.seen = m.seen
					other.reserve(m.Reserved)
				}
			}
		}
	})
}

func TestTimelineNumberExceedsRestartsInTheSameEpoch(t *testing.T) {
	var primary timelines
	seen := epochTimeline{1, primary.promote(drivers.Ref{Epoch: 1}, epochTimeline{Timeline: 1})}
	reserved := primary.Reserved
	for restarts := uint32(1); restarts < 20; restarts++ {
		used, standby := primary.promote(drivers.Ref{Epoch: 1}, primary.Promoted), timelines{Reserved: reserved}
		if next := standby.promote(drivers.Ref{Epoch: 2, UnseenRestarts: restarts}, seen); next <= used {
			t.Errorf("timeline %d follows %d after %d restarts", next, used, restarts)
		}
	}
}
