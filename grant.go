package forestall

import "time"

// The values of JoinToken.Role for tokens that grant API access directly. Such a
// token has a Grant and cannot be exchanged for a certificate.
const (
	TokenAPI     = "api"     // a bearer token for scripts
	TokenSignIn  = "sign-in" // a one-time code that starts a session
	TokenSession = "session" // a browser session
)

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
