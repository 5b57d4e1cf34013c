package rpc

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"golang.org/x/time/rate"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

const (
	maxGrace    = 90 * 24 * time.Hour
	maxOIDCText = 8 << 10
	// OIDC sign-ins are rate limited, because they need no credentials and cause requests to the
	// identity provider.
	oidcRate, oidcBurst = 10, 100
)

// SecurityBackend implements the Security service, the audit log and second-person approval.
type SecurityBackend interface {
	SecurityStatus(context.Context) (*forestallpb.GetSecurityStatusResponse, error)
	RotateKeys(ctx context.Context, w Write, ca, gossip bool, grace time.Duration) error
	// CAFingerprints lists the trusted CAs. It is empty until the first rotation.
	CAFingerprints() []string
	ServerKeys() *forestallpb.GetServerKeysResponse
	SyncKeys(c Caller, workloadRequest []byte) (*forestallpb.SyncKeysResponse, error)
	IssueMigrationCertificate(c Caller, group forestall.GroupID, request []byte) (*forestallpb.IssueMigrationCertificateResponse, error)

	ApprovalRequired() bool
	SetApprovalPolicy(ctx context.Context, w Write, required bool) error
	// Approvals returns the requests that are pending, or approved and not yet used.
	Approvals() []Approval
	// UseApproval consumes the approval of a call. If there is none, it returns a pending
	// request, which it creates if necessary.
	UseApproval(ctx context.Context, c Caller, call Approval, requestID string) (Approval, error)
	// RestoreApproval makes an approval usable again after its call changed nothing.
	RestoreApproval(ctx context.Context, c Caller, used Approval) error
	ReviewApproval(ctx context.Context, w Write, id string, approve bool) (Approval, error)

	// Audit adds a record, setting its ID and time. It does not block.
	Audit(*forestallpb.AuditRecord)
	ListAudit(context.Context, *forestallpb.ListAuditRecordsRequest) (*forestallpb.ListAuditRecordsResponse, error)
	TailAudit(offsets map[string]int64) (*forestallpb.CopyAuditLogResponse, error)

	HasOIDC() bool
	StartOIDC(ctx context.Context, redirect string) (*forestallpb.StartOIDCResponse, error)
	// FinishOIDC returns a one-time code for ConsoleBackend.SignIn.
	FinishOIDC(context.Context, *forestallpb.FinishOIDCRequest) (string, error)
}

type security struct {
	forestallpb.UnimplementedSecurityServer
	reader  Reader
	backend SecurityBackend
	signIns *rate.Limiter
}

func newSecurity(reader Reader, backend SecurityBackend) security {
	return security{reader: reader, backend: backend, signIns: rate.NewLimiter(oidcRate, oidcBurst)}
}

func (s security) GetSecurityStatus(ctx context.Context, _ *forestallpb.GetSecurityStatusRequest) (*forestallpb.GetSecurityStatusResponse, error) {
	return s.backend.SecurityStatus(ctx)
}

func (s security) RotateKeys(ctx context.Context, r *forestallpb.RotateKeysRequest) (*forestallpb.RotateKeysResponse, error) {
	w, err := write(ctx, r)
	switch grace := r.GetGrace().AsDuration(); {
	case err != nil:
	case !r.GetCa() && !r.GetGossip():
		err = &forestall.FieldError{Field: "ca", Remedy: "set ca, gossip or both"}
	case grace < 0 || grace > maxGrace:
		err = &forestall.FieldError{Field: "grace", Value: grace.String(), Remedy: "use 0s to 90 days"}
	default:
		err = s.backend.RotateKeys(ctx, w, r.GetCa(), r.GetGossip(), grace)
	}
	return &forestallpb.RotateKeysResponse{}, err
}

func (s security) SyncKeys(ctx context.Context, r *forestallpb.SyncKeysRequest) (*forestallpb.SyncKeysResponse, error) {
	return s.backend.SyncKeys(CallerOf(ctx), r.GetWorkloadCsr())
}

func (s security) IssueMigrationCertificate(
	ctx context.Context, r *forestallpb.IssueMigrationCertificateRequest,
) (*forestallpb.IssueMigrationCertificateResponse, error) {
	return s.backend.IssueMigrationCertificate(CallerOf(ctx), forestall.GroupID(r.GetGroup()), r.GetCsr())
}

func (s security) GetServerKeys(context.Context, *forestallpb.GetServerKeysRequest) (*forestallpb.GetServerKeysResponse, error) {
	return s.backend.ServerKeys(), nil
}

func (s security) ListAuditRecords(ctx context.Context, r *forestallpb.ListAuditRecordsRequest) (*forestallpb.ListAuditRecordsResponse, error) {
	if r.PageSize = cmp.Or(r.GetPageSize(), defaultPage); r.GetPageSize() < 0 || r.GetPageSize() > maxPage {
		return nil, &forestall.FieldError{Field: "page_size", Value: fmt.Sprint(r.GetPageSize()), Remedy: fmt.Sprintf("use a number in [1, %d]", maxPage)}
	}
	return s.backend.ListAudit(ctx, r)
}

func (s security) CopyAuditLog(_ context.Context, r *forestallpb.CopyAuditLogRequest) (*forestallpb.CopyAuditLogResponse, error) {
	return s.backend.TailAudit(r.GetOffsets())
}

func (s security) GetSignInMethods(context.Context, *forestallpb.GetSignInMethodsRequest) (*forestallpb.GetSignInMethodsResponse, error) {
	return &forestallpb.GetSignInMethodsResponse{Oidc: s.backend.HasOIDC()}, nil
}

func (s security) admitSignIn(redirect string) error {
	switch {
	case !s.backend.HasOIDC():
		return fmt.Errorf("%w: single sign-on is not configured on server %s; add the oidc section to every server's configuration", forestall.ErrRefused, s.reader.Live().Status().Server)
	case !s.signIns.Allow():
		return fmt.Errorf("%w: too many sign-ins; retry shortly", forestall.ErrUnavailable)
	}
	return check(requireField("redirect_uri", redirect, "give a redirect URI that is registered with the issuer"), atMost("redirect_uri", redirect, maxOIDCText))
}

func (s security) StartOIDC(ctx context.Context, r *forestallpb.StartOIDCRequest) (*forestallpb.StartOIDCResponse, error) {
	if err := s.admitSignIn(r.GetRedirectUri()); err != nil {
		return nil, err
	}
	return s.backend.StartOIDC(ctx, r.GetRedirectUri())
}

func (s security) FinishOIDC(ctx context.Context, r *forestallpb.FinishOIDCRequest) (*forestallpb.FinishOIDCResponse, error) {
	if err := cmp.Or(s.admitSignIn(r.GetRedirectUri()), atMost("code", r.GetCode(), maxOIDCText), atMost("verifier", r.GetVerifier(), maxOIDCText)); err != nil {
		return nil, err
	}
	code, err := s.backend.FinishOIDC(ctx, r)
	return &forestallpb.FinishOIDCResponse{Code: code}, err
}
