package uplink

import (
	"context"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// CertifyMigration has the leader sign a request for QEMU's certificate.
func (s *Servers) CertifyMigration(ctx context.Context, group forestall.GroupID, request []byte) (certificate, cas []byte, err error) {
	conn, err := s.pool.Get(s.leader())
	if err != nil {
		return nil, nil, err
	}
	signer := forestallpb.NewSecurityClient(conn)
	r, err := signer.IssueMigrationCertificate(ctx, &forestallpb.IssueMigrationCertificateRequest{Group: string(group), Csr: request})
	return r.GetCertificate(), r.GetCaBundle(), convert.FromError(err)
}
