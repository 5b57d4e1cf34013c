package allow

import (
	"errors"
	"reflect"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/specref"
)

// Dependency returns something in spec that works under p, but not or not in the same way under next. Unless
// hosted is true, the node only probes and routes the group.
func (p Policy) Dependency(next Policy, spec forestall.GroupSpec, hosted bool) error {
	spec, p.group, next.group = p.Resolve(spec.WithDefaults()), spec.ID, spec.ID
	refs := slices.DeleteFunc(specref.Refs(spec, p.Address), func(ref specref.Ref) bool {
		return !hosted && !specref.UsedByProbes(ref.Field) && !strings.HasPrefix(ref.Field, "listen.")
	})
	for _, ref := range refs {
		if err := next.permit(ref); err != nil && p.permit(ref) == nil {
			return err
		}
	}
	runsProbeCommand := slices.ContainsFunc(refs, func(ref specref.Ref) bool { return ref.Kind == specref.Program && specref.UsedByProbes(ref.Field) })
	namesNoUser := hosted && !reflect.DeepEqual(specref.WithUser(spec, "a"), specref.WithUser(spec, "b"))
	if p.WorkloadUser != next.WorkloadUser && (runsProbeCommand || namesNoUser) {
		return errors.New("its programs run as root; set os_user in its spec, or workload_user in that node's agent configuration")
	}
	return nil
}
