package diagnose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Limits that keep the report of a large fleet short.
const (
	maxNames    = 3 // in one subject
	maxFindings = 5 // different warnings of one check
)

// finding is a warning that many objects may share.
type finding struct{ check, kind, detail string }

// Advise records a warning about one object, such as a group. Objects of one kind with the same
// detail share a result, which has the remedy of the first.
func (r *Report) Advise(check, kind, name, detail, remedy string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.advice == nil {
		r.advice = map[finding]map[string]string{}
	}
	f := finding{check, kind, detail}
	if r.advice[f] == nil {
		r.advice[f] = map[string]string{}
	}
	r.advice[f][name] = remedy
}

// summarize returns the results of Advise. Within a check, those with the most objects come first.
func (r *Report) summarize() (out []Result) {
	byCheck := map[string][]finding{}
	for f := range r.advice {
		byCheck[f.check] = append(byCheck[f.check], f)
	}
	for check, all := range byCheck {
		slices.SortFunc(all, func(a, b finding) int {
			return cmp.Or(len(r.advice[b])-len(r.advice[a]), cmp.Compare(a.detail, b.detail), cmp.Compare(a.kind, b.kind))
		})
		omitted := 0
		for i, f := range all {
			if i >= maxFindings {
				omitted += len(r.advice[f])
				continue
			}
			names := slices.Sorted(maps.Keys(r.advice[f]))
			out = append(out, Result{check, Warning, subjectOf(f.kind, names), f.detail, r.advice[f][names[0]]})
		}
		if omitted > 0 {
			out = append(out, Result{check, Warning, "cluster", fmt.Sprintf("further warnings are not shown (%d)", omitted), "apply the remedies above, then run: forestall doctor"})
		}
	}
	return out
}

func subjectOf(kind string, names []string) string {
	switch {
	case len(names) == 1:
		return kind + " " + names[0]
	case len(names) > maxNames:
		return fmt.Sprintf("%ss %s and %d more", kind, strings.Join(names[:maxNames], ", "), len(names)-maxNames)
	}
	return kind + "s " + strings.Join(names, ", ")
}
