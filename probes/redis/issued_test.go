package redis

import (
	"net"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/testkit/testcert"
	"github.com/forestall/forestall/probes"
)

func TestOtherNodesLogInOnlyAtTheVerifiedPort(t *testing.T) {
	s, dir := start(t), t.TempDir()
	ca := testcert.New(t, "cluster", nil, time.Hour)
	s.target.CAFile, s.target.Group.Redis.ReplicationTLS = ca.Write(t, filepath.Join(dir, "ca.crt")), forestall.TLSIssued
	expect := func(when string, want probes.Verdict) {
		t.Helper()
		if r := New()(t.Context(), s.target); r.Verdict != want || strings.Contains(r.Reason, testPassword) {
			t.Errorf("%s: %+v, want %v", when, r, want)
		}
	}
	present := func(c *testcert.Cert) {
		_, port, _ := net.SplitHostPort(forestall.RedisTLSAddress(s.address))
		file := c.Write(t, filepath.Join(dir, c.Subject.CommonName))
		s.do(t, "CONFIG", "SET", "tls-cert-file", file, "tls-key-file", file, "tls-ca-cert-file", file, "tls-auth-clients", "no", "tls-port", port)
	}
	expect("without a second port", probes.Inconclusive)
	s.target.Group.Listen = &forestall.ListenSpec{BackendTLS: forestall.BackendTLSVerifyFull}
	expect("without the second port that the routers need", probes.Fail)
	present(testcert.New(t, "impostor", nil, time.Hour))
	expect("with another certificate", probes.Inconclusive)
	present(testcert.New(t, "node", ca, time.Hour))
	expect("with an issued certificate", probes.Pass)

	s.target.Spec.Timeout = forestall.Duration(200 * time.Millisecond)
	for _, signal := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGKILL} {
		if err := s.process.Signal(signal); err != nil {
			t.Fatal(err)
		}
		time.Sleep(50 * time.Millisecond)
		expect(signal.String(), probes.Fail)
	}
}
