package client

import (
	"context"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
)

// SignInLink returns a one-time link that opens the web UI with the caller's role,
// and the time at which the link expires. The code is in the URL's fragment, which
// browsers do not send, so it does not reach a proxy's access log.
func (c *Client) SignInLink(ctx context.Context) (link string, expires time.Time, err error) {
	identity, err := c.Console.GetIdentity(ctx, &forestallpb.GetIdentityRequest{})
	if err != nil {
		return "", expires, err
	}
	code, err := c.Console.CreateSignInCode(ctx, &forestallpb.CreateSignInCodeRequest{})
	if err != nil {
		return "", expires, err
	}
	return identity.GetWebUrl() + "/ui/#code=" + code.GetCode(), code.GetExpiresAt().AsTime(), nil
}
