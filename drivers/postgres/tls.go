package postgres

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// issuedPair is the name of the file that holds the server's copy of the node's certificate
// and key.
const issuedPair = "server.pem"

// workload returns the directory of the node's workload certificate. It is in the agent's data
// directory, two levels above the resource's directory. p may be a temporary copy inside the latter.
func (p resourceDir) workload() tlsx.Workload {
	parent := resourceDir{owned.Place(filepath.Dir(p.String()))}
	if p.Place == parent.Drill() || p == parent.stage() {
		return parent.workload()
	}
	return tlsx.WorkloadIn(filepath.Dir(parent.String()))
}

// sslOptions returns the connection options for replicating from another node.
func sslOptions(ref drivers.Ref) string {
	if spec := ref.Spec.Postgres; spec.TLS != forestall.TLSIssued {
		return conninfo("sslmode", spec.SSLMode)
	}
	return conninfo("sslmode", "verify-full", "sslrootcert", dirOf(ref).workload().CAFile())
}

// installCertificate copies the node's certificate to where the server's user can read it.
func installCertificate(spec *forestall.PostgresSpec, p resourceDir, a owned.Account) error {
	if spec.TLS != forestall.TLSIssued {
		return nil
	}
	installed, missing := readInside(p.Run(), issuedPair)
	switch pair, err := os.ReadFile(p.workload().PairFile()); {
	case err != nil && missing != nil:
		return fmt.Errorf("postgres.tls: the agent has not received its workload certificate yet; see its log: %w", err)
	case err != nil || bytes.Equal(pair, installed):
		return nil
	default:
		return a.Write(p.Run(), issuedPair, pair)
	}
}
