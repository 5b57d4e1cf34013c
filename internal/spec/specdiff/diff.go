package specdiff

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// Change is one field that differs between two specs.
type Change struct {
	Field    string // YAML path, such as probes[0].timeout or process.env.MODE
	From, To string // empty if the field is not set
	Effect   Effect
}

// Changes returns the differences between two specs, with defaults applied, in the
// order of the spec's fields.
func Changes(from, to forestall.GroupSpec) []Change {
	from, to = from.WithDefaults(), to.WithDefaults()
	changes := compare(location{}, reflect.ValueOf(from), reflect.ValueOf(to))
	for i, c := range changes {
		switch {
		case c.Field == "instances" && (to.Instances > from.Instances || to.Capabilities().FixedMembers):
			changes[i].Effect = Live
		case c.Field == "instances" && to.RollsOutChanges() && removesSurplus(to.Policy):
			changes[i].Effect = Reload // pending if the instances have local data
		case c.Effect == Restart && strings.HasPrefix(c.Field, "process.") && from.RollsOutChanges() && RollsOutAutomatically(to):
			changes[i].Effect = Rollout
		case c.Effect == Replace && strings.HasPrefix(c.Field, "process.") && to.Process != nil && to.Process.Image != "" && to.Release() == "":
			changes[i].Effect = Restart
		case c.Effect == Replace && c.From == "" && strings.HasPrefix(c.Field, "standbys["): // the standby rule is new, so no resource was created from it
			changes[i].Effect = Live
		}
	}
	return changes
}

// EnvironmentChanges returns the differences between two environments, without their effects.
func EnvironmentChanges(from, to forestall.Environment) []Change {
	to.Index = from.Index
	return compare(location{}, reflect.ValueOf(from), reflect.ValueOf(to))
}

// RollsOutAutomatically reports whether the planner starts or proposes the rollout of a change to spec.
func RollsOutAutomatically(spec forestall.GroupSpec) bool {
	autonomy := cmp.Or(spec.Policy.AutonomyFor[forestall.Rollout], spec.Policy.Autonomy)
	return spec.RollsOutChanges() && (autonomy == forestall.Auto || autonomy == forestall.Approve)
}

// CheckMutable returns an error that wraps forestall.ErrRefused if an immutable field
// differs between two specs. It applies to groups that have resources.
func CheckMutable(from, to forestall.GroupSpec) error {
	for _, c := range Changes(from, to) {
		if c.Effect == Immutable {
			return fmt.Errorf("group %s: %w: %s cannot change from %q to %q while the group has resources; keep the current value, or create a new group",
				to.ID, forestall.ErrRefused, c.Field, c.From, c.To)
		}
	}
	return nil
}

// location is a position in a spec.
type location struct {
	path   string // as shown to users
	key    string // without list indexes and map keys
	effect Effect
	// removeOnly is true in and below a field that can be removed, but not set or changed.
	removeOnly bool
}

func (l location) field(f reflect.StructField) location {
	name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
	key := strings.TrimPrefix(l.key+"."+name, ".")
	return location{strings.TrimPrefix(l.path+"."+name, "."), key, cmp.Or(effects[key], l.effect), l.removeOnly || removeOnly[key]}
}

func (l location) change(from, to string) Change {
	if l.removeOnly && to != "" {
		return Change{l.path, from, to, Immutable}
	}
	return Change{l.path, from, to, l.effect}
}

func (l location) element(suffix string) location {
	l.path += suffix
	return l
}

// compare walks two values of one type. One of them may be invalid, which means absent.
func compare(at location, a, b reflect.Value) (changes []Change) {
	a, b = reflect.Indirect(a), reflect.Indirect(b)
	switch {
	case !a.IsValid() && !b.IsValid():
		return nil
	case !a.IsValid():
		a = reflect.Zero(b.Type())
	case !b.IsValid():
		b = reflect.Zero(a.Type())
	}
	switch t := a.Type(); {
	case t.Kind() == reflect.Struct:
		for i := range t.NumField() {
			changes = append(changes, compare(at.field(t.Field(i)), a.Field(i), b.Field(i))...)
		}
	case t.Kind() == reflect.Map:
		keys := append(a.MapKeys(), b.MapKeys()...)
		slices.SortFunc(keys, func(x, y reflect.Value) int { return cmp.Compare(x.String(), y.String()) })
		for _, k := range slices.CompactFunc(keys, reflect.Value.Equal) {
			if from, to := entry(a, k), entry(b, k); from != to {
				changes = append(changes, at.element("."+k.String()).change(from, to))
			}
		}
	case t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Struct:
		for i := range max(a.Len(), b.Len()) {
			changes = append(changes, compare(at.element(fmt.Sprintf("[%d]", i)), index(a, i), index(b, i))...)
		}
	case format(a) != format(b):
		changes = []Change{at.change(format(a), format(b))}
	}
	return changes
}

// entry formats a map entry. An empty value differs from an absent one.
func entry(m, key reflect.Value) string {
	if v := m.MapIndex(key); v.IsValid() {
		return cmp.Or(format(v), `""`)
	}
	return ""
}

func index(list reflect.Value, i int) reflect.Value {
	if i < list.Len() {
		return list.Index(i)
	}
	return reflect.Value{}
}

func format(v reflect.Value) string {
	if v.IsZero() || v.Kind() == reflect.Slice && v.Len() == 0 {
		return ""
	}
	switch x := v.Interface().(type) {
	case []string:
		return fmt.Sprintf("%q", x)
	case forestall.Duration:
		return x.Short()
	default:
		return fmt.Sprint(x)
	}
}

// removesSurplus reports whether a lower instance count takes effect without a restart.
func removesSurplus(p forestall.Policy) bool {
	own := p.AutonomyFor[forestall.Rollout]
	return own == forestall.Auto || own == "" && p.Autonomy != forestall.Observe
}
