package forestall

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"time"
)

// UserRoles lists the user roles in order of increasing privilege. Each includes the
// earlier ones.
var UserRoles = []string{"viewer", "operator", "approver", "admin"}

const (
	// FirstAdmin is the name of the built-in administrator, the only user without a token.
	FirstAdmin = "admin"
	// Revoked is the role of a token whose user has been revoked.
	Revoked = "revoked"
)

// JoinToken is a single-use credential that enrolls an agent, server or user. Only the
// hash of its secret is stored.
type JoinToken struct {
	ID          string        `json:"id"`   // for a user token, the user's name
	Hash        []byte        `json:"hash"` // SHA-256 of the secret
	Role        string        `json:"role"` // agent, server, one of UserRoles, or Revoked
	Environment EnvironmentID `json:"environment,omitempty"`
	CreatedBy   string        `json:"created_by"`
	CreatedAt   time.Time     `json:"created_at"`
	ExpiresAt   time.Time     `json:"expires_at"`
	UsedBy      string        `json:"used_by,omitempty"` // name and key of the token's only user
	Former      string        `json:"former,omitempty"`  // UsedBy of an earlier, revoked token with this name
	Index       uint64        `json:"index"`
	// Grant is set for API tokens, sign-in codes and sessions.
	Grant *Grant `json:"grant,omitempty"`
	// Scope limits a user's role to some groups and environments.
	Scope *AccessScope `json:"scope,omitempty"`
}

// The values of JoinToken.Role for tokens that grant API access directly. Such a
// token has a Grant and cannot be exchanged for a certificate.
const (
	TokenAPI     = "api"     // a bearer token for scripts
	TokenSignIn  = "sign-in" // a one-time code that starts a session
	TokenSession = "session" // a browser session
)

// createdVia separates an API token from its own creator in JoinToken.CreatedBy.
const createdVia = " by "

// AsCreator returns the CreatedBy of an API token that the API token t creates. It names the creators of t too,
// because t may expire first.
func (t JoinToken) AsCreator() string { return t.ID + createdVia + t.CreatedBy }

// Creators returns the names in CreatedBy. The last is that of a user.
func (t JoinToken) Creators() []string { return strings.Split(t.CreatedBy, createdVia) }

// DependentTokens returns the tokens whose secrets the user or API token name may still hold: its API tokens, sessions
// and unused join tokens, and theirs in turn. A user who has logged in with such a token has a key of their own.
func DependentTokens(all []JoinToken, name string) (found []JoinToken) {
	for holders := []string{name}; len(holders) > 0; holders = holders[1:] {
		for _, t := range all {
			known := t.ID == name || slices.ContainsFunc(found, func(f JoinToken) bool { return f.ID == t.ID })
			if known || t.UsedBy != "" || t.Role == Revoked || !slices.Contains(t.Creators(), holders[0]) {
				continue
			}
			if found = append(found, t); t.Role == TokenAPI {
				holders = append(holders, t.ID)
			}
		}
	}
	return found
}

// Grant is the identity and role that the holder of a token acts with.
type Grant struct {
	// Name is the actor name that events record.
	Name string `json:"name"`
	// Access is the role, one of UserRoles.
	Access string `json:"access"`
	// Key and Issued identify the certificate that a session was started with, so
	// that revoking the certificate also ends the session.
	Key    string    `json:"key,omitempty"`
	Issued time.Time `json:"issued,omitzero"`
}

// maxScopeEntries bounds a role's lists, which are stored in the user's certificate.
const maxScopeEntries = 64

// RoleBinding is a role together with the groups and environments that it applies to.
type RoleBinding struct {
	// Role is one of UserRoles.
	Role string `json:"role"`
	// Groups lists group IDs, in which * matches any text. Empty means all groups.
	Groups []string `json:"groups,omitempty"`
	// Environments lists environment IDs, in which * matches any text. Empty means all
	// environments.
	Environments []string `json:"environments,omitempty"`
}

// Limited reports whether the role applies to less than the whole cluster.
func (b RoleBinding) Limited() bool { return len(b.Groups)+len(b.Environments) > 0 }

// HasGroup reports whether id matches Groups.
func (b RoleBinding) HasGroup(id GroupID) bool { return matchesAnyPattern(b.Groups, string(id)) }

// HasEnvironment reports whether id matches Environments.
func (b RoleBinding) HasEnvironment(id EnvironmentID) bool {
	return matchesAnyPattern(b.Environments, string(id))
}

func matchesAnyPattern(patterns []string, id string) bool {
	return len(patterns) == 0 || id != "" && slices.ContainsFunc(patterns, func(p string) bool {
		ok, _ := path.Match(p, id) // an invalid pattern matches nothing
		return ok
	})
}

// String returns a description such as "operator for groups shop-* in environments dc1".
func (b RoleBinding) String() string {
	s := b.Role
	if len(b.Groups) > 0 {
		s += " for groups " + strings.Join(b.Groups, ",")
	}
	if len(b.Environments) > 0 {
		s += " in environments " + strings.Join(b.Environments, ",")
	}
	return s
}

// Check returns the first validation error, or nil.
func (b RoleBinding) Check() *FieldError {
	switch {
	case !slices.Contains(UserRoles, b.Role):
		return &FieldError{Field: "role", Value: b.Role, Remedy: "use one of " + strings.Join(UserRoles, ", ")}
	case b.Role == "admin" && b.Limited():
		return &FieldError{Field: "role", Value: b.Role, Remedy: "use approver or lower; an admin can create users, so the role cannot be limited"}
	case len(b.Groups)+len(b.Environments) > maxScopeEntries:
		return &FieldError{Field: "groups", Remedy: fmt.Sprintf("list at most %d groups and environments; * matches any text", maxScopeEntries)}
	}
	for i, p := range slices.Concat(b.Groups, b.Environments) {
		field := "groups"
		if i >= len(b.Groups) {
			field = "environments"
		}
		if CheckName(field, strings.ReplaceAll(p, "*", "x")) != nil {
			return &FieldError{Field: field, Value: p, Remedy: "use an ID or a pattern such as shop-*"}
		}
	}
	return nil
}

// AccessScope lists the roles of a user whose access is limited. A call is allowed if
// one of them covers it. A nil scope means that the user's role applies everywhere.
type AccessScope struct {
	Roles []RoleBinding `json:"roles"`
}

// String describes the roles.
func (s AccessScope) String() string {
	var all []string
	for _, b := range s.Roles {
		all = append(all, b.String())
	}
	return strings.Join(all, "; ")
}
