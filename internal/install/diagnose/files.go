package diagnose

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
)

// ThisHost is the subject of results about the local host.
const ThisHost = "this host"

// CertificateFile checks the first certificate in a PEM file. The remedy applies to its expiry.
func (r *Report) CertificateFile(path, remedy string) {
	data, err := os.ReadFile(path)
	if block, _ := pem.Decode(data); block != nil {
		var c *x509.Certificate
		if c, err = x509.ParseCertificate(block.Bytes); err == nil {
			r.Certificate(path, c.NotBefore, c.NotAfter, remedy)
			return
		}
	}
	r.Problem(Failed, "certificates", path, cmp.Or(err, errors.New("the file contains no PEM certificate")).Error(), "check the path, and that it names a readable PEM certificate")
}

// KeyFile checks that a key, if it exists, is private.
func (r *Report) KeyFile(path string) {
	if runtime.GOOS != "windows" { // its modes do not show who has access
		r.mode(path, 0o027, "accessible to other users", "600")
	}
}

func (r *Report) mode(path string, forbidden fs.FileMode, problem, fix string) {
	switch info, err := os.Stat(path); {
	case err != nil:
	case info.Mode()&forbidden != 0:
		r.Problem(Failed, "permissions", path, fmt.Sprintf("mode %04o is %s", info.Mode().Perm(), problem), "chmod "+fix+" "+path)
	default:
		r.Pass("permissions")
	}
}
