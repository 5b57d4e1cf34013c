package mysql

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// MySQL generates a CA and a client certificate in its data directory.
func TestIssuedCertificateKeepsTheAdoptedServersClientCertificatesValid(t *testing.T) {
	if isMariaDB() {
		t.Skip("MariaDB generates no certificates")
	}
	l := newLab(t)
	files := tlsx.WorkloadIn(l.Dir)
	ca, err1 := tlsx.NewCA("test")
	key, request, err2 := tlsx.NewRequest(tlsx.Identity{})
	certificate, err3 := ca.IssueWorkload(request, "127.0.0.1")
	l.Dir = filepath.Join(l.Dir, "resources")
	must(t, errors.Join(err1, err2, err3, os.Mkdir(l.Dir, 0o755), files.SaveCAs(ca.CertificatePEM()), files.SavePair(certificate, key, ca.CertificatePEM())))
	a, own := l.operated("a", "log_bin = $DIR/bin\nlog_slave_updates\ngtid_mode = ON\nenforce_gtid_consistency = ON")
	a.sql(append(strings.Split(strings.TrimSpace(AccountSQL(testPassword)), "\n"), "CREATE USER ann REQUIRE X509")...)
	logsIn := func(serverCA string) {
		t.Helper()
		l.eventually(func() string {
			out, err := exec.Command("mariadb", "--no-defaults", "-h127.0.0.1", fmt.Sprint("-P", own.Port), "-uann", "--ssl-ca="+serverCA,
				"--ssl-cert="+own.DataDir+"/client-cert.pem", "--ssl-key="+own.DataDir+"/client-key.pem", "-e", "SELECT 1").CombinedOutput()
			return unless(err == nil, "%v: %s", err, out)
		})
	}
	a.configure(func(m *forestall.MySQLSpec) { m.Adopt, m.Settings, m.TLS = &own, nil, forestall.TLSIssued })
	a.do((*Driver).Provision)
	a.waitFor()
	a.do((*Driver).Activate)
	a.expect("SELECT @@ssl_cert LIKE '%/run/server.pem'", "1")
	logsIn(files.CAFile())
	a.configure(func(m *forestall.MySQLSpec) { m.TLS = "disable" })
	a.expect("SELECT @@ssl_cert", "server-cert.pem")
	logsIn(own.DataDir + "/ca.pem")
}
