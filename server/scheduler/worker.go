package scheduler

import "github.com/forestall/forestall/api/forestall"

// HeartbeatObserver takes the place of a probing node for a worker whose agent has stopped
// reporting. It is not a valid node ID.
const HeartbeatObserver forestall.NodeID = "the heartbeat check"

// allowedTier returns tier, or Cold for a single-writer worker, which would be a second writer
// as soon as it ran.
func (k *situation) allowedTier(tier forestall.Tier) forestall.Tier {
	if k.in.Status.Worker && !k.can.FixedMembers && !k.multiWriter() {
		return forestall.Cold
	}
	return tier
}

// defaultTier is forestall.GroupSpec.DefaultTier, which needs sections that the snapshot omits.
func (k *situation) defaultTier() forestall.Tier {
	if k.in.Status.Worker && !k.can.FixedMembers {
		return forestall.Cold
	}
	return forestall.Hot
}
