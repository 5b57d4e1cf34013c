package operation

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall"
)

// RollbackTarget returns the instance that a rollout undo goes back to: the named one, or else
// the quarantined instance that the latest rollout replaced. all holds the group's
// resources, and operations holds its operations in start order. A rollout that was
// already undone is not undone again, because that would restore the bad release. All
// errors wrap forestall.ErrRefused.
func RollbackTarget(group forestall.GroupID, named forestall.ResourceID, all []forestall.Resource, operations []forestall.Operation) (forestall.Resource, error) {
	kept := map[forestall.ResourceID]forestall.Resource{}
	var names []string
	for _, r := range all {
		if r.Phase == forestall.Quarantine && r.Artifact != "" {
			kept[r.ID] = r
			names = append(names, fmt.Sprintf("%s (%s)", r.ID, r.Artifact))
		}
	}
	no := func(format string, args ...any) (forestall.Resource, error) {
		return forestall.Resource{}, fmt.Errorf("undo the rollout of %s: %w: %s", group, forestall.ErrRefused, fmt.Sprintf(format, args...))
	}
	if len(kept) == 0 {
		return no("no instance of another release is in quarantine; deploy that release with forestall rollout start %s --artifact RELEASE", group)
	}
	choose := "use --to with one of " + strings.Join(names, ", ")
	already := "the latest rollout was already rolled back; " + choose
	if r, there := kept[named]; there {
		return r, nil
	} else if named != "" {
		return no("%s is not in quarantine; %s", named, choose)
	}
	rollouts := slices.DeleteFunc(slices.Clone(operations), func(o forestall.Operation) bool { return o.Kind != forestall.Rollout })
	slices.Reverse(rollouts)
	bad := "" // the release that was undone last: other instances may still have it
	undone := map[forestall.OperationID]bool{}
	for i, o := range rollouts {
		if undone[o.ID] {
			continue
		}
		back := slices.IndexFunc(rollouts[i+1:], func(of forestall.Operation) bool {
			return of.State == forestall.Succeeded && of.Source == o.Destination && of.Destination == o.Source
		})
		old, there := kept[o.Source]
		switch {
		case !o.State.Final():
			return no("a rollout is in progress; stop it with forestall rollout abort %s", group)
		case o.State == forestall.Succeeded && back >= 0:
			of := rollouts[i+1+back]
			undone[of.ID], bad = true, cmp.Or(bad, of.Rollout.Artifact)
		case o.State != forestall.Succeeded && bad == "", bad != "" && o.Rollout.Artifact != bad:
			return no("%s", already)
		case o.State == forestall.Succeeded && there:
			return old, nil
		case bad == "":
			return no("the previous instance %s is no longer in quarantine; %s", o.Source, choose)
		}
	}
	if bad != "" {
		return no("%s", already)
	}
	return no("the operation history contains no rollout; %s", choose)
}
