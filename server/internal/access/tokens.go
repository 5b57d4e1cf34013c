package access

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/raftlog"
)

const (
	signInCodeTTL = 10 * time.Minute
	sessionTTL    = 12 * time.Hour
	// grantLag is how long a server waits for an unknown token to arrive through
	// Raft. A client can present a new token to a follower that has not applied it yet.
	grantLag = time.Second
)

// newGrant returns a token and its secret. The secret is the token's ID, an
// underscore and 130 random bits. Only its hash is stored.
func newGrant(role, name, creator string, grant forestall.Grant, ttl time.Duration) (forestall.JoinToken, string) {
	now, id := time.Now().UTC(), role+"."+name
	secret := id + "_" + rand.Text()
	hash := sha256.Sum256([]byte(secret))
	return forestall.JoinToken{ID: id, Hash: hash[:], Role: role, Grant: &grant, CreatedBy: creator, CreatedAt: now, ExpiresAt: now.Add(ttl)}, secret
}

// findGrant returns the unexpired token that secret belongs to. If the secret is
// wrong but its ID exists, ok is false and the token is still returned.
func findGrant(s fsm.State, secret string) (t forestall.JoinToken, ok bool) {
	id, _, _ := strings.Cut(secret, "_")
	t, _ = s.Token(id)
	hash := sha256.Sum256([]byte(secret))
	return t, t.Grant != nil && subtle.ConstantTimeCompare(hash[:], t.Hash) == 1 && time.Now().Before(t.ExpiresAt)
}

func grantee(t forestall.JoinToken) rpc.Caller {
	c := rpc.Caller{Name: t.Grant.Name, Role: rpc.RoleOperator, Access: rpc.Access(t.Grant.Access), Key: t.Grant.Key, Issued: t.Grant.Issued, Token: t.ID, Scope: t.Scope}
	if t.Role == forestall.TokenAPI { // distinguishes it from a later token of the same name
		c.Issued = t.CreatedAt
	}
	return c
}

// tokenCaller authenticates the secret of an API token or a session.
func (a *Authenticator) tokenCaller(ctx context.Context, secret string) (rpc.Caller, bool) {
	if secret == "" {
		return rpc.Caller{}, false
	}
	ctx, cancel := context.WithTimeout(ctx, grantLag)
	defer cancel()
	t, ok := findGrant(a.Raft.State(), secret)
	for t.ID == "" && backoff.Sleep(ctx, grantLag/50) {
		t, ok = findGrant(a.Raft.State(), secret)
	}
	if !ok || t.Role == forestall.TokenSignIn || a.IsRevoked(grantee(t)) {
		return rpc.Caller{}, false
	}
	return grantee(t), true
}

// grantEnded reports whether c used a token that has since been revoked or has expired.
func (a *Authenticator) grantEnded(c rpc.Caller) bool {
	if c.Token == "" {
		return false
	}
	t, _ := a.Raft.State().Token(c.Token)
	return t.Grant == nil || !time.Now().Before(t.ExpiresAt) || !grantee(t).Issued.Equal(c.Issued)
}

// CreateAPIToken implements rpc.ConsoleBackend.
func (a *Authenticator) CreateAPIToken(ctx context.Context, w rpc.Write, name string, access rpc.Access, ttl time.Duration) (forestall.JoinToken, string, error) {
	t, secret := newGrant(forestall.TokenAPI, name, w.Caller.Name, forestall.Grant{Access: string(access)}, ttl)
	t.Grant.Name, t.Scope = t.ID, w.Scope
	if parent, _ := a.Raft.State().Token(w.Caller.Name); parent.Role == forestall.TokenAPI {
		t.CreatedBy = parent.AsCreator()
	}
	_, err := a.Raft.Change(ctx, w, fsm.PutToken{Token: t})
	return t, secret, err
}

// CreateSignInCode implements rpc.ConsoleBackend.
func (a *Authenticator) CreateSignInCode(ctx context.Context, c rpc.Caller) (forestall.JoinToken, string, error) {
	grant := forestall.Grant{Name: c.Name, Access: string(c.Access), Key: c.Key, Issued: c.Issued.UTC()}
	t, code := newGrant(forestall.TokenSignIn, raftlog.RandomID(6), c.Name, grant, signInCodeTTL)
	t.Scope = c.Scope
	_, err := a.Raft.Change(ctx, rpc.Write{Caller: c}, fsm.PutToken{Token: t})
	return t, code, err
}

// SignIn implements rpc.ConsoleBackend. One Raft entry deletes the code and creates
// the session, so a code works once even if it is presented twice at the same time.
func (a *Authenticator) SignIn(ctx context.Context, code string) (forestall.JoinToken, string, error) {
	invalid := fmt.Errorf("%w: this sign-in link has expired or was already used; run forestall ui for a new one", forestall.ErrPermissionDenied)
	state, err := a.Raft.Read(ctx, consensus.Default)
	if err != nil {
		return forestall.JoinToken{}, "", err
	}
	t, ok := findGrant(state, code)
	if !ok || t.Role != forestall.TokenSignIn || a.IsRevoked(grantee(t)) {
		return forestall.JoinToken{}, "", invalid
	}
	session, secret := newGrant(forestall.TokenSession, raftlog.RandomID(6), t.CreatedBy, *t.Grant, sessionTTL)
	session.Scope = t.Scope
	_, err = a.Raft.Change(ctx, rpc.Write{Caller: grantee(t)}, fsm.DeleteToken{ID: t.ID}, fsm.PutToken{Token: session})
	if errors.Is(err, forestall.ErrUnknown) {
		err = invalid
	}
	return session, secret, err
}
