package rpc

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// SecretBackend stores generated passwords.
type SecretBackend interface {
	// ListSecrets returns the secrets of a group, or of all groups if group is empty.
	ListSecrets(ctx context.Context, group forestall.GroupID) ([]*forestallpb.Secret, error)
	// CreateSecret stores value, or a generated password if it is empty, unless the secret exists.
	CreateSecret(ctx context.Context, w Write, group forestall.GroupID, name, value string) (*forestallpb.Secret, error)
	RevealSecret(ctx context.Context, group forestall.GroupID, name string) (*forestallpb.RevealSecretResponse, error)
	RotateSecret(ctx context.Context, w Write, group forestall.GroupID, name string) (*forestallpb.Secret, error)
	// FinishRotation ends the validity of a secret's previous value.
	FinishRotation(ctx context.Context, w Write, group forestall.GroupID, name string) (*forestallpb.Secret, error)
	DeleteSecret(ctx context.Context, w Write, group forestall.GroupID, name string) error
	// SyncSecrets returns those of an agent's secrets that its node may have.
	SyncSecrets(ctx context.Context, agent Caller, r *forestallpb.SyncSecretsRequest) (*forestallpb.SyncSecretsResponse, error)
}

const maxSecretValue = 512

type secretService struct {
	forestallpb.UnimplementedSecretsServer
	backend SecretBackend
}

type secretRequest interface {
	proto.Message
	GetGroup() string
	GetName() string
}

// secretWrite validates a request about one secret.
func secretWrite(ctx context.Context, r secretRequest) (w Write, group forestall.GroupID, err error) {
	if w, err = write(ctx, r); err == nil {
		err = check(forestall.CheckName("group", r.GetGroup()), forestall.CheckSecretName("name", r.GetName()))
	}
	return w, forestall.GroupID(r.GetGroup()), err
}

func (s secretService) ListSecrets(ctx context.Context, r *forestallpb.ListSecretsRequest) (*forestallpb.ListSecretsResponse, error) {
	all, err := s.backend.ListSecrets(ctx, forestall.GroupID(r.GetGroup()))
	return &forestallpb.ListSecretsResponse{Secrets: all}, err
}

func (s secretService) CreateSecret(ctx context.Context, r *forestallpb.CreateSecretRequest) (*forestallpb.CreateSecretResponse, error) {
	w, group, err := secretWrite(ctx, r)
	if err != nil {
		return nil, err
	}
	if len(r.GetValue()) > maxSecretValue || printable("value", r.GetValue()) != nil {
		return nil, &forestall.FieldError{Field: "value", Value: "...", Remedy: "use one line of at most 512 bytes, without control characters"}
	}
	secret, err := s.backend.CreateSecret(ctx, w, group, r.GetName(), r.GetValue())
	return &forestallpb.CreateSecretResponse{Secret: secret}, err
}

func (s secretService) RevealSecret(ctx context.Context, r *forestallpb.RevealSecretRequest) (*forestallpb.RevealSecretResponse, error) {
	_, group, err := secretWrite(ctx, r)
	if err != nil {
		return nil, err
	}
	return s.backend.RevealSecret(ctx, group, r.GetName())
}

func (s secretService) RotateSecret(ctx context.Context, r *forestallpb.RotateSecretRequest) (*forestallpb.RotateSecretResponse, error) {
	w, group, err := secretWrite(ctx, r)
	if err != nil {
		return nil, err
	}
	change := s.backend.RotateSecret
	if r.GetFinish() {
		change = s.backend.FinishRotation
	}
	secret, err := change(ctx, w, group, r.GetName())
	return &forestallpb.RotateSecretResponse{Secret: secret}, err
}

func (s secretService) DeleteSecret(ctx context.Context, r *forestallpb.DeleteSecretRequest) (*forestallpb.DeleteSecretResponse, error) {
	w, group, err := secretWrite(ctx, r)
	if err == nil {
		err = s.backend.DeleteSecret(ctx, w, group, r.GetName())
	}
	return &forestallpb.DeleteSecretResponse{}, err
}

func (s secretService) SyncSecrets(ctx context.Context, r *forestallpb.SyncSecretsRequest) (*forestallpb.SyncSecretsResponse, error) {
	return s.backend.SyncSecrets(ctx, CallerOf(ctx), r)
}

// secrets reports whether the role covers a group's secrets. Those of a group that does not exist
// have no environment, so a role that is limited to environments does not cover them.
func (l limitedRole) secrets(group string) bool {
	_, exists := l.state.Group(forestall.GroupID(group))
	return l.group(group) && (exists || len(l.Environments) == 0)
}

// inheritsSecrets reports whether a spec would give the role the secrets that a released group of
// the same name has left, although the role does not cover them.
func (l limitedRole) inheritsSecrets(group string) bool {
	return l.state.HasSecrets(forestall.GroupID(group)) && !l.secrets(group)
}
