package tlsx

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base32"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"strings"
)

// JoinToken is a single-use credential with which a host or user joins a cluster. Its
// form is ID.SECRET.CAHASH. The cluster stores only a hash of the secret.
type JoinToken struct {
	ID     string // public identifier
	Secret string // 32 random bytes in lower-case base32
	CAHash string // fingerprint of the CA that the server must present
}

var secrets = base32.StdEncoding.WithPadding(base32.NoPadding)

// NewToken generates a token with the given ID for the CA's cluster.
func NewToken(id string, caPEM []byte) (JoinToken, error) {
	if !validName(id) {
		return JoinToken{}, fmt.Errorf("token id %q: letters, digits, '-' and '.' only", id)
	}
	hash, err := CAHash(caPEM)
	if err != nil {
		return JoinToken{}, err
	}
	return JoinToken{ID: id, Secret: NewSecret(), CAHash: hash}, nil
}

// NewSecret generates a value for JoinToken.Secret.
func NewSecret() string {
	secret := make([]byte, 32)
	_, _ = rand.Read(secret) // never fails
	return strings.ToLower(secrets.EncodeToString(secret))
}

// ParseToken reads what String wrote; surrounding space is allowed. Its errors
// do not repeat the token.
func ParseToken(s string) (JoinToken, error) {
	part := strings.Split(strings.TrimSpace(s), ".")
	if n := len(part) - 2; n > 1 { // the ID may contain dots
		part = []string{strings.Join(part[:n], "."), part[n], part[n+1]}
	}
	bad := errors.New("join token: not of the form ID.SECRET.CAHASH; copy it whole from `forestall token create`")
	if len(part) != 3 || !validName(part[0]) {
		return JoinToken{}, bad
	}
	t := JoinToken{ID: part[0], Secret: part[1], CAHash: part[2]}
	if b, err := secrets.DecodeString(strings.ToUpper(t.Secret)); err != nil || len(b) != 32 || t.Secret != strings.ToLower(t.Secret) {
		return JoinToken{}, bad
	}
	if b, err := hex.DecodeString(t.CAHash); err != nil || len(b) != sha256.Size || t.CAHash != strings.ToLower(t.CAHash) {
		return JoinToken{}, bad
	}
	return t, nil
}

// String returns the full token, including its secret.
func (t JoinToken) String() string { return t.ID + "." + t.Secret + "." + t.CAHash }

// Hash returns the SHA-256 of the secret, which is what the cluster stores.
func (t JoinToken) Hash() []byte {
	sum := sha256.Sum256([]byte(t.Secret))
	return sum[:]
}

// Matches reports, in constant time, whether hash is this token's.
func (t JoinToken) Matches(hash []byte) bool { return subtle.ConstantTimeCompare(t.Hash(), hash) == 1 }

// LogValue keeps the secret out of logs.
func (t JoinToken) LogValue() slog.Value { return slog.StringValue(t.ID + ".(secret)") }
