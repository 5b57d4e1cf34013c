package claims

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/forestall/forestall/api/forestallpb"
)

func TestEarlierFaultExplainsOnlyTheEndOfAnEarlierProblem(t *testing.T) {
	began := time.Unix(1_800_000_000, 0)
	for name, c := range map[string]struct {
		earlier       Fault
		since, saidAt time.Duration
		wrong         bool
	}{
		"it is ending":    {Link, -20 * time.Second, 0, false},
		"another fault":   {Load, -20 * time.Second, 0, true},
		"a new problem":   {Link, time.Second, 2 * time.Second, true},
		"it does not end": {Link, -20 * time.Second, AlertWithin + time.Second, true},
	} {
		p := &forestallpb.Problem{Headline: "the network link of its host is unreliable", Since: timestamppb.New(began.Add(c.since))}
		s := Statement{At: began.Add(c.saidAt), Diagnosis: &forestallpb.Diagnosis{Problems: []*forestallpb.Problem{p}}}
		if _, wrong := (Run{Injected: Load, Earlier: c.earlier, Said: []Statement{{At: began}}}).namedCause(s); wrong != c.wrong {
			t.Errorf("%s: wrong: %t", name, wrong)
		}
	}
}
