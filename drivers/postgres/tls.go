package postgres

import (
	"bytes"
	"cmp"
	"context"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/issued"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/net/tlsx"
)

const issuedPair = issued.PairFile

// workload returns the directory of the node's workload certificate. It is in the agent's data
// directory, two levels above the resource's directory. p may be a temporary copy inside the latter.
func (p resourceDir) workload() tlsx.Workload {
	parent := resourceDir{owned.Place(filepath.Dir(p.String()))}
	if p.Place == parent.Drill() || p == parent.stage() {
		return parent.workload()
	}
	return issued.WorkloadOf(p.Place)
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
	_, err := issued.Install(p.workload(), p.Run(), a)
	return prereq.Field("postgres.tls", err)
}

// snakeOil is the self-signed certificate with which Debian's servers start.
const snakeOil = "/etc/ssl/certs/ssl-cert-snakeoil.pem"

// CheckIssuedTLS returns why a group on this node cannot get postgres.tls: issued by default.
func (*Driver) CheckIssuedTLS(ctx context.Context, node forestall.NodeID, host string, spec forestall.GroupSpec, running []int) error {
	if err := issued.CheckProgram(filepath.Join(spec.Postgres.BinDir, "postgres")); err != nil {
		return err
	}
	managed := len(running) > 0 // its clients may verify even the snakeoil certificate, and no operator is there to be warned
	for _, target := range append(slices.Clip(spec.Postgres.AdoptReplicas), *cmp.Or(spec.Postgres.Adopt, new(forestall.AdoptSpec))) {
		if target.Node == node && !managed {
			running = append(slices.Clip(running), target.Port)
		}
	}
	for _, port := range running {
		served, err := issued.Served(ctx, host, port, requestTLS)
		if err != nil {
			return err
		}
		text, _ := os.ReadFile(snakeOil)
		if block, _ := pem.Decode(text); served != nil && (managed || block == nil || !bytes.Equal(block.Bytes, served.Raw)) {
			return issued.ErrOwnCertificate
		}
	}
	return nil
}

func requestTLS(conn net.Conn) (bool, error) {
	request, err := new(pgproto3.SSLRequest).Encode(nil)
	response := make([]byte, 1)
	if err == nil {
		_, err = conn.Write(request)
	}
	if err == nil {
		_, err = conn.Read(response)
	}
	return response[0] == 'S', err
}
