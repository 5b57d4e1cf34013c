package libvirt

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestCertificateDirFollowsQEMUConf(t *testing.T) {
	const conf = "etc/libvirt/qemu.conf"
	for want, files := range map[string]map[string]string{
		"/etc/pki/qemu":            {conf: `#default_tls_x509_cert_dir = "/a"`},
		"/a":                       {conf: `default_tls_x509_cert_dir = "/a" # for all`},
		"/b":                       {conf: "default_tls_x509_cert_dir=\"/a\"\n migrate_tls_x509_cert_dir = '/b'"},
		"/etc/pki/libvirt-migrate": {conf: `default_tls_x509_cert_dir = "/a"`, "etc/pki/libvirt-migrate/README": ""},
		"has not issued":           {"etc/pki/qemu/server-key.pem": "the operator's"},
		"encrypted key":            {conf: `default_tls_x509_secret_uuid = "1"`},
	} {
		root := t.TempDir()
		for name, text := range files {
			path := filepath.Join(root, name)
			if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if dir, err := certificateDir(root); err == nil && dir != root+want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("got %q, %v; want %s", dir, err, want)
		}
	}
}
