package facts

import (
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// ChecksumAlert is the alert for a corrupt page. Its subject is "resource/database".
const ChecksumAlert = "ChecksumFailure"

// corrupt reports whether the server with this report has read a corrupt page. The alert outlasts a crash,
// which clears the server's counters.
func corrupt(s fsm.State, report forestall.Observed) bool {
	return report.Checksums != nil && len(report.Checksums.Failed) > 0 || slices.ContainsFunc(s.Alerts(), func(a forestall.Alert) bool {
		return a.Name == ChecksumAlert && a.Ended.IsZero() && strings.HasPrefix(a.Subject, string(report.Resource)+"/")
	})
}
