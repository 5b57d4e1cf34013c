package rpc

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/spec/conf"
	"github.com/forestall/forestall/internal/spec/specref"
)

const (
	defaultAPITokenTTL = 30 * 24 * time.Hour
	maxAPITokenTTL     = 365 * 24 * time.Hour
	maxAPITokenName    = 59 // the ID adds a prefix
	defaultWindow      = 15 * time.Minute
)

// ConsoleBackend implements the Console service. Methods that create a token return its secret,
// which is not stored.
type ConsoleBackend interface {
	// WebURL returns the base URL of this server's web UI.
	WebURL() string
	// CreateAPIToken creates a bearer token.
	CreateAPIToken(ctx context.Context, w Write, name string, access Access, ttl time.Duration) (forestall.JoinToken, string, error)
	// CreateSignInCode creates a one-time code for a session with the caller's role.
	CreateSignInCode(context.Context, Caller) (forestall.JoinToken, string, error)
	// SignIn exchanges a one-time code for a session.
	SignIn(ctx context.Context, code string) (forestall.JoinToken, string, error)
	// History returns a group's series for the last window.
	History(group forestall.GroupID, window time.Duration) ([]*forestallpb.HistorySeries, error)
	// ExportHistory returns one page of all series, and the token of the next page.
	ExportHistory(window time.Duration, after string) ([]*forestallpb.HistorySeries, string)
}

type console struct {
	forestallpb.UnimplementedConsoleServer
	plane   *controlPlane
	backend ConsoleBackend
}

func (c console) GetIdentity(ctx context.Context, _ *forestallpb.GetIdentityRequest) (*forestallpb.GetIdentityResponse, error) {
	caller := CallerOf(ctx)
	out := &forestallpb.GetIdentityResponse{Name: caller.Name, Role: string(caller.Access), WebUrl: c.backend.WebURL()}
	var err error
	if caller.Scope != nil {
		out.Scope, err = convert.Message(caller.Scope, &forestallpb.AccessScope{})
	}
	return out, err
}

func (c console) CreateSignInCode(ctx context.Context, _ *forestallpb.CreateSignInCodeRequest) (*forestallpb.CreateSignInCodeResponse, error) {
	caller := CallerOf(ctx)
	if caller.Role != RoleOperator || caller.Token != "" { // a token must not outlive itself through a new session
		return nil, fmt.Errorf("%w: a sign-in link requires a user's client certificate", forestall.ErrPermissionDenied)
	}
	t, code, err := c.backend.CreateSignInCode(ctx, caller)
	if err != nil {
		return nil, err
	}
	return &forestallpb.CreateSignInCodeResponse{Code: code, ExpiresAt: timestamppb.New(t.ExpiresAt)}, nil
}

func (c console) SignIn(ctx context.Context, r *forestallpb.SignInRequest) (*forestallpb.SignInResponse, error) {
	if err := requireField("code", r.GetCode(), "use the link that forestall ui prints"); err != nil {
		return nil, err
	}
	t, secret, err := c.backend.SignIn(ctx, r.GetCode())
	if err != nil {
		return nil, err
	}
	return &forestallpb.SignInResponse{Secret: secret, ExpiresAt: timestamppb.New(t.ExpiresAt)}, nil
}

func (c console) SignOut(ctx context.Context, _ *forestallpb.SignOutRequest) (*forestallpb.SignOutResponse, error) {
	caller := CallerOf(ctx)
	if caller.Token == "" {
		return nil, fmt.Errorf("%w: this client uses a certificate and has no session to end", forestall.ErrRefused)
	}
	_, err := c.plane.backend.RevokeToken(ctx, Write{Caller: caller}, caller.Token)
	return &forestallpb.SignOutResponse{}, err
}

func (c console) CreateAPIToken(ctx context.Context, r *forestallpb.CreateAPITokenRequest) (*forestallpb.CreateAPITokenResponse, error) {
	w, err := write(ctx, r)
	if err := cmp.Or(err, forestall.CheckName("name", r.GetName()), atMost("name", r.GetName(), maxAPITokenName), oneOf("role", r.GetRole(), forestall.UserRoles...)); err != nil {
		return nil, err
	}
	ttl := defaultAPITokenTTL
	if r.GetTtl() != nil {
		ttl = r.GetTtl().AsDuration()
	}
	if ttl <= 0 || ttl > maxAPITokenTTL {
		return nil, &forestall.FieldError{Field: "ttl", Value: ttl.String(), Remedy: "use a positive duration of at most 365 days (8760h)"}
	}
	if w.Scope, err = newScope(r.GetRole(), r.GetGroups(), r.GetEnvironments()); err != nil {
		return nil, err
	}
	t, secret, err := c.backend.CreateAPIToken(ctx, w, r.GetName(), Access(r.GetRole()), ttl)
	if err != nil {
		return nil, err
	}
	m, err := convert.Message(t, &forestallpb.JoinToken{})
	return &forestallpb.CreateAPITokenResponse{Token: m, Secret: secret}, err
}

func (c console) group(ctx context.Context, consistency Consistency, id string) (forestall.Group, error) {
	s, err := c.plane.backend.Read(ctx, consistency)
	if err != nil {
		return forestall.Group{}, err
	}
	g, ok := s.Group(forestall.GroupID(id))
	if !ok {
		return g, unknown("group", id)
	}
	return g, nil
}

func (c console) GetHistory(ctx context.Context, r *forestallpb.GetHistoryRequest) (*forestallpb.GetHistoryResponse, error) {
	g, err := c.group(ctx, Stale, r.GetGroup())
	if err != nil {
		return nil, err
	}
	series, err := c.backend.History(g.Spec.ID, cmp.Or(r.GetWindow().AsDuration(), defaultWindow))
	return &forestallpb.GetHistoryResponse{Series: series, At: timestamppb.Now()}, err
}

func (c console) ListHistory(_ context.Context, r *forestallpb.ListHistoryRequest) (*forestallpb.ListHistoryResponse, error) {
	series, next := c.backend.ExportHistory(r.GetWindow().AsDuration(), r.GetPageToken())
	return &forestallpb.ListHistoryResponse{Series: series, NextPageToken: next}, nil
}

func (c console) GetGroupDocument(ctx context.Context, r *forestallpb.GetGroupDocumentRequest) (*forestallpb.GetGroupDocumentResponse, error) {
	g, err := c.group(ctx, Default, r.GetId())
	if err != nil {
		return nil, err
	}
	state, err := c.plane.backend.Read(ctx, Stale)
	if err != nil {
		return nil, err
	}
	caller := CallerOf(ctx)
	covers := func(b forestall.RoleBinding) bool {
		return b.HasGroup(g.Spec.ID) && limitedRole{b, state, caller.Datacenter}.HasEnvironment(g.Spec.Home)
	}
	if !caller.May(Operator) || !caller.hasRole(Operator, covers) {
		g.Spec = specref.Redact(g.Spec)
	}
	return &forestallpb.GetGroupDocumentResponse{Yaml: conf.EncodeGroup(g.Spec), Etag: g.Index}, nil
}

func (console) ParseGroupDocument(_ context.Context, r *forestallpb.ParseGroupDocumentRequest) (*forestallpb.ParseGroupDocumentResponse, error) {
	spec, err := conf.DecodeGroup("group spec", []byte(r.GetYaml()))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", forestall.ErrInvalid, err)
	}
	m, err := convert.Message(spec, &forestallpb.GroupSpec{})
	return &forestallpb.ParseGroupDocumentResponse{Spec: m, Yaml: conf.EncodeGroup(spec)}, err
}

func (console) ListDrivers(context.Context, *forestallpb.ListDriversRequest) (*forestallpb.ListDriversResponse, error) {
	drivers, err := convert.Messages(forestall.Drivers(), newOf[forestallpb.DriverCapabilities])
	if err != nil {
		return nil, err
	}
	policy, err := convert.Message(forestall.GroupSpec{}.WithDefaults().Policy, &forestallpb.Policy{})
	return &forestallpb.ListDriversResponse{Drivers: drivers, DefaultPolicy: policy}, err
}
