package diagnose

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestReportAdvisesCheckingPathOfUnreadableCertificate(t *testing.T) {
	for _, path := range []string{filepath.Join(t.TempDir(), "missing.crt"), "local.go"} {
		var r Report
		r.CertificateFile(path, RenewCA)
		if got := r.Results(ThisHost); len(got) != 1 || !strings.HasPrefix(got[0].Remedy, "check the path") {
			t.Errorf("%s: %+v", path, got)
		}
	}
}
