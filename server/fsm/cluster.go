package fsm

import (
	"fmt"

	"github.com/forestall/forestall/api/forestall"
)

func (t *tx) initCluster(c InitCluster) error {
	switch {
	case c.ID == "":
		return badField("cluster", "", "specify a cluster ID")
	case c.LeaseTTL <= 0:
		return badField("lease_ttl", c.LeaseTTL.String(), "use a duration above 0")
	case t.cluster.ID != "" && t.cluster.ID != c.ID:
		return fmt.Errorf("cluster %q: this state belongs to cluster %q: %w", c.ID, t.cluster.ID, forestall.ErrExists)
	}
	t.cluster.ID, t.cluster.LeaseTTL = c.ID, c.LeaseTTL
	t.emit(EventClusterChanged, info, forestall.Event{}, nil, "cluster %s has lease TTL %s", c.ID, c.LeaseTTL)
	if c.Rules > t.cluster.Rules {
		t.raiseVersion(c.Rules)
		t.emit(EventClusterChanged, info, forestall.Event{}, nil, "cluster %s is now at feature version %d; servers that do not support it will stop", c.ID, c.Rules)
	}
	return nil
}

// raiseVersion sets a higher feature version, and converts the records whose form it changes.
func (t *tx) raiseVersion(to FeatureVersion) {
	if to >= reasonCodes && !t.Has(reasonCodes) {
		t.storeCodes()
	}
	restore, offer := to >= keptRelaying && !t.Has(keptRelaying), to >= SafeDefaults && !t.Has(SafeDefaults)
	if t.cluster.Rules = to; restore {
		t.restoreRelaying()
	}
	if offer {
		t.offerTLS()
	}
}

// checkIndex returns ErrConflict if the index that a client read differs from the present one.
// A read index of 0 skips the check.
func checkIndex(what string, id any, read, present uint64) error {
	if read != 0 && read != present {
		return fmt.Errorf("%s %q: the request is based on index %d, but the current index is %d: %w", what, id, read, present, forestall.ErrConflict)
	}
	return nil
}
