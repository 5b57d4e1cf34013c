package canary

import (
	"fmt"

	"github.com/forestall/forestall/api/forestall"
)

// Checks returns the result of each comparison, except for optional ones without data. name turns the Name of
// a comparison into that of its check.
func (t *Trial) Checks(l Limits, name func(string) string) (checks []forestall.CanaryCheck) {
	all, alarm := t.metrics(l)
	for _, m := range all {
		if m.why(l, alarm) != "" {
			label, base, canary := m.sides()
			checks = append(checks, forestall.CanaryCheck{Name: name(label), Result: m.result(l, alarm), Canary: canary, Baseline: base})
		}
	}
	return checks
}

func (p *Points) sides() (name, base, canary string) {
	describe := func(side int) string {
		if p.counts[side] == 0 {
			return "no samples"
		}
		return fmt.Sprintf("p50 %s of %d", p.formatValue(median(p.newest[side])), p.counts[side])
	}
	return p.Name, describe(0), describe(1)
}

func (c *Errors) sides() (name, base, canary string) {
	describe := func(n Count) string {
		if n.Total == 0 {
			return "no samples"
		}
		return fmt.Sprintf("%s of %d", percent(n.rate()), n.Total)
	}
	return c.Name, describe(c.base), describe(c.canary)
}
