package http

import (
	"context"
	nethttp "net/http"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestallpb"
)

// Secret returns the request's bearer token or, if it has none, the value of the
// session cookie of that name. It is empty if the request has neither.
func Secret(r *nethttp.Request, cookie string) string {
	if secret := BearerToken(r.Header.Get("Authorization")); secret != "" {
		return secret
	}
	if c, err := r.Cookie(cookie); err == nil {
		return c.Value
	}
	return ""
}

// BearerToken returns the token in an Authorization header, or "" for another scheme.
func BearerToken(header string) string {
	if scheme, secret, _ := strings.Cut(header, " "); strings.EqualFold(scheme, "Bearer") {
		return strings.TrimSpace(secret)
	}
	return ""
}

type secureKey struct{}

// signIn wraps the handler of the sign-in routes, which need no credentials. It records in the
// context whether the browser uses HTTPS, even if a reverse proxy terminates TLS.
func (h *Handler) signIn(next nethttp.Handler) nethttp.Handler {
	return nethttp.HandlerFunc(func(w nethttp.ResponseWriter, r *nethttp.Request) {
		secure := r.TLS != nil || strings.HasPrefix(r.Header.Get("Origin"), "https:")
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), secureKey{}, secure)))
	})
}

// setCookie moves a session's secret from the response body to a cookie that scripts
// cannot read, and removes the cookie at sign-out.
func (h *Handler) setCookie(ctx context.Context, w nethttp.ResponseWriter, m proto.Message) error {
	w.Header().Set("Cache-Control", "no-store")
	cookie := nethttp.Cookie{Name: h.cfg.SessionCookie, Path: "/", HttpOnly: true, SameSite: nethttp.SameSiteStrictMode, Secure: ctx.Value(secureKey{}) == true}
	switch m := m.(type) {
	case *forestallpb.SignInResponse:
		cookie.Value, cookie.MaxAge = m.GetSecret(), int(time.Until(m.GetExpiresAt().AsTime()).Seconds())
		m.Secret = ""
	case *forestallpb.SignOutResponse:
		cookie.MaxAge = -1
	default:
		return nil
	}
	nethttp.SetCookie(w, &cookie)
	return nil
}
