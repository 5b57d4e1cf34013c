package situation

import (
	"fmt"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

func Because(why string) string {
	if why == "" {
		return ""
	}
	return ": " + why
}

// Percent formats permille as percent: 865 is "86.5", 800 is "80".
func Percent(permille int) string {
	return strings.TrimSuffix(fmt.Sprintf("%d.%d", permille/10, permille%10), ".0")
}

// NegateUnless returns word if ok is true, and otherwise "not " followed by word.
func NegateUnless(ok bool, word string) string {
	if ok {
		return word
	}
	return "not " + word
}

func (k *Group) Failure() string {
	m := k.Source
	switch {
	case k.Exited(m):
		return fmt.Sprintf("%s failed: all its processes have exited", m.ID)
	case k.StuckStarting(m):
		return fmt.Sprintf("%s failed and does not accept writes after its restart%s", m.ID, Because(m.Seen.Why))
	case k.Condition(m).Process == facts.ReadOnly:
		return fmt.Sprintf("%s failed: it runs, but is read-only", m.ID)
	case k.Condition(m).Losing:
		return fmt.Sprintf("%s %s", m.ID, m.Seen.Service.Describe())
	case m.Seen != nil && len(m.Seen.FailingFrom) > 0:
		return fmt.Sprintf("%s failed: probes fail from %s%s", m.ID, facts.Names(m.Seen.FailingFrom), Because(m.Seen.FailureWhy))
	}
	return fmt.Sprintf("%s failed: %s", m.ID, m.Reason)
}

func (k *Group) Age(since time.Time) time.Duration { return k.In.Now.Sub(since).Round(time.Second) }

func Later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

func IDs(ms []*Member) []forestall.ResourceID {
	out := make([]forestall.ResourceID, len(ms))
	for i, m := range ms {
		out[i] = m.ID
	}
	return out
}

// Size formats a number of bytes with at most one decimal.
func Size(bytes int64) string {
	for i, unit := range []string{"TiB", "GiB", "MiB"} {
		if shift := 40 - 10*i; bytes >= 1<<shift {
			return Percent(int((bytes>>(shift-10))*10>>10)) + " " + unit
		}
	}
	return fmt.Sprint(bytes>>10, " KiB")
}

// DescribeScore describes the source's score relative to a threshold.
func (k *Group) DescribeScore(name string, percent int) string {
	s := k.Source.Score
	if s == nil {
		return fmt.Sprintf("no reports about %s yet", k.Source.ID)
	}
	m := k.Policy.Suspicion.M
	n := CountAtOrAbove(s, percent, m)
	w := fmt.Sprintf("score %s, at or above the %s threshold %d in %d of the last %d s", Percent(s.Permille), name, percent, n, m)
	if !SustainedAbove(s, percent, k.Policy.Suspicion) {
		w = fmt.Sprintf("score %s; the %s threshold %d was reached in %d of the last %d s", Percent(s.Permille), name, percent, n, m)
	}
	if s.Why != "" {
		w += ": " + s.Why
	}
	return w
}

// TrueLast compares two booleans so that false sorts first.
func TrueLast(a, b bool) int { return Count(a) - Count(b) }

// Count returns 1 if b is true, and otherwise 0.
func Count(b bool) int {
	if b {
		return 1
	}
	return 0
}
