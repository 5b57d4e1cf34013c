package main

import (
	"context"
	_ "embed"
	"slices"
	"strings"
)

//go:embed hints.txt
var hintsFile string

// hint names the test that is expected to catch a mutant. Running it first saves running whole suites.
type hint struct{ suite, test string }

// hints returns the hints by mutant.
func hints() map[string]hint {
	all := map[string]hint{}
	for line := range strings.Lines(hintsFile) {
		if f := strings.Fields(line); len(f) == 3 && f[0] != "#" {
			all[f[0]] = hint{f[1], f[2]}
		}
	}
	return all
}

// tryHint runs the test of the mutant's hint, if it has one. A test that passes records nothing,
// so the whole suites still run.
func (r *runner) tryHint(ctx context.Context, m Mutant, number int) error {
	h := hints()[m.ID]
	i := slices.IndexFunc(suites, func(s suite) bool { return s.pkg == h.suite })
	if i < 0 {
		return nil
	}
	path, err := r.compiled(ctx, suites[i])
	if err != nil {
		return err
	}
	res, err := r.run(ctx, suites[i], path, number, h.test)
	if err != nil || res.Caught == "" {
		return err
	}
	return r.record(ctx, m, suites[i], path, res)
}
