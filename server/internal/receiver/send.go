package receiver

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/forestall/forestall/internal/net/netallow"
)

const (
	// timeout limits one attempt. It is long, because a slow receiver may process a message that timed out, and
	// would get it again and again.
	timeout = 2 * time.Minute
	// testTimeout is within the deadline of the test's API call.
	testTimeout = 15 * time.Second
	dialTimeout = 10 * time.Second
)

// Sender delivers messages. The zero value connects to any address.
type Sender struct {
	// Allow lists the permitted addresses. They are checked after name resolution.
	Allow netallow.List
	// Transport replaces the network for HTTP in in-process tests.
	Transport http.RoundTripper
}

// Failure is an attempt that did not deliver a message.
type Failure struct {
	Reason string
	// Rejected is true if the receiver will never accept this message.
	Rejected bool
	// Internal is true if the receiver reported an error of its own, which this message may have caused.
	Internal bool
	// Unverified is true if a mail server offers no TLS, or has an untrusted certificate.
	Unverified bool
	// RetryAfter is the delay that the receiver has asked for, or 0.
	RetryAfter time.Duration
}

func (f *Failure) Error() string { return f.Reason }

// Takes reports whether t needs m.
func (t Target) Takes(m Message) bool {
	if m.Alert != nil && m.Alert.FollowsNodeLoss() {
		return t.Kind == Webhook
	}
	return m.Closes == "" || t.Kind == PagerDuty
}

// Send makes one attempt to deliver m to a normalized target. It returns nil on success.
func (s Sender) Send(ctx context.Context, t Target, m Message) *Failure {
	u, err := url.Parse(t.URL)
	if err != nil {
		return &Failure{Reason: "the stored URL is invalid"}
	}
	limit := timeout
	if m.Test != nil {
		limit = testTimeout
	}
	ctx, cancel := context.WithTimeout(netallow.With(ctx, netallow.Policy{Connect: s.Allow}), limit)
	defer cancel()
	switch t.Kind {
	case Mail:
		err = sendMail(ctx, t, u, m)
	case PagerDuty:
		err = s.sendToPagerDuty(ctx, t, u, m)
	case Slack:
		err = s.post(ctx, t, u, m, slackPayload(m))
	case Teams:
		err = s.post(ctx, t, u, m, teamsPayload(m))
	default:
		err = s.post(ctx, t, u, m, webhookPayload(m))
	}
	var network *net.OpError
	f, described := errors.AsType[*Failure](err)
	switch {
	case err == nil:
		return nil
	case described:
	case errors.Is(err, netallow.ErrForbidden):
		f = &Failure{Reason: "the address is not allowed; add it to allow.connect in the configuration of every server"}
	case ctx.Err() != nil:
		f = &Failure{Reason: fmt.Sprintf("no response within %s", limit)}
	case u.Scheme == "https" && errors.As(err, &network) && network.Op == "dial":
		f = &Failure{Reason: err.Error() + "; if the servers need a proxy, set HTTPS_PROXY in /etc/forestall/server.env"}
	default:
		f = &Failure{Reason: err.Error()}
	}
	f.Reason = u.Host + ": " + oneLine(t.withoutSecrets(u, f.Reason), maxValue)
	return f
}

// withoutSecrets removes the secrets from an error, which may quote a server that echoes its input.
func (t Target) withoutSecrets(u *url.URL, reason string) string {
	password, _ := u.User.Password()
	for _, secret := range []string{t.Secret, password, u.EscapedPath(), u.RawQuery} {
		if len(secret) > 1 {
			reason = strings.ReplaceAll(reason, secret, "REDACTED")
		}
	}
	return reason
}

func (t Target) tlsConfig(host string) *tls.Config {
	config := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: host}
	if t.CA != "" {
		config.RootCAs = x509.NewCertPool()
		config.RootCAs.AppendCertsFromPEM([]byte(t.CA))
	}
	return config
}

// address returns the host and port of u.
func address(u *url.URL) string {
	port := u.Port()
	if port == "" {
		port = map[string]string{"http": "80", "https": "443", "smtp": "25", "smtps": "465"}[u.Scheme]
	}
	return net.JoinHostPort(u.Hostname(), port)
}
