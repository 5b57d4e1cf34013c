package receiver

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/internal/net/netallow"
)

const maxRetryAfter = 5 * time.Minute

func webhookPayload(m Message) object {
	t := m.text()
	payload := object{
		"type": t.kind, "id": m.id(), "cluster": m.Cluster, "at": t.at.UTC(), "severity": t.severity, "summary": t.title, "details": t.body(),
	}
	switch {
	case m.Notice != nil:
		payload["notice"] = m.Notice
	case m.Alert != nil:
		payload["alert"], payload["firing"] = m.Alert, !m.resolved()
	}
	return payload
}

// signingKey returns the key of a webhook's signature, or nothing.
func (t Target) signingKey() ([]byte, error) {
	encoded, ok := strings.CutPrefix(t.Secret, "whsec_")
	if !ok {
		return []byte(t.Secret), nil
	}
	key, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil || len(key) == 0 {
		return nil, invalid("secret", "use Base64 after the prefix whsec_")
	}
	return key, nil
}

// sign adds the headers of the Standard Webhooks specification.
func (t Target) sign(header http.Header, id string, body []byte) {
	now := strconv.FormatInt(time.Now().Unix(), 10)
	header.Set("Webhook-Id", id)
	header.Set("Webhook-Timestamp", now)
	if key, _ := t.signingKey(); len(key) > 0 {
		mac := hmac.New(sha256.New, key)
		fmt.Fprintf(mac, "%s.%s.%s", id, now, body)
		header.Set("Webhook-Signature", "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	}
}

// post sends payload as JSON. It follows no redirect, which could lead to an address that is not allowed.
func (s Sender) post(ctx context.Context, t Target, u *url.URL, m Message, payload object) error {
	body, err := json.Marshal(payload)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, u.String(), bytes.NewReader(body))
	if err != nil {
		return errors.New("the stored URL is invalid") // err contains the URL
	}
	if req.Header.Set("Content-Type", "application/json"); t.Kind == Webhook {
		t.sign(req.Header, m.id(), body)
	}
	transport, err := s.transport(t, req)
	if err != nil {
		return err
	}
	client := http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	res, err := client.Do(req)
	if withURL, ok := errors.AsType[*url.Error](err); ok {
		return withURL.Err
	} else if err != nil {
		return err
	}
	res.Body.Close()
	if res.StatusCode/100 == 2 {
		return nil
	}
	return statusFailure(res)
}

func (s Sender) transport(t Target, req *http.Request) (http.RoundTripper, error) {
	if s.Transport != nil {
		return s.Transport, nil
	}
	transport := &http.Transport{TLSClientConfig: t.tlsConfig(""), DisableKeepAlives: true, DialContext: netallow.Dialer(net.Dialer{Timeout: dialTimeout})}
	proxy, err := http.ProxyFromEnvironment(req)
	if err != nil || proxy == nil {
		return transport, err
	}
	// The allow list applies to the destination. The proxy is the choice of the server's administrator.
	transport.Proxy, transport.DialContext = http.ProxyURL(proxy), (&net.Dialer{Timeout: dialTimeout}).DialContext
	return transport, netallow.Check(req.Context(), address(req.URL))
}

// statusFailure describes a response without its body, which may quote the request.
func statusFailure(res *http.Response) *Failure {
	f := &Failure{Reason: strings.TrimSpace(fmt.Sprintf("status %d %s", res.StatusCode, http.StatusText(res.StatusCode)))}
	switch res.StatusCode {
	case http.StatusBadRequest, http.StatusConflict, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		f.Rejected, f.Reason = true, f.Reason+"; check the receiver's kind"
	case http.StatusUnauthorized, http.StatusForbidden, http.StatusNotFound, http.StatusGone:
		f.Reason += "; check the URL and the secret"
	case http.StatusInternalServerError:
		f.Internal = true
	}
	if res.StatusCode/100 == 3 {
		f.Reason += "; redirects are not followed, so use the final URL"
	}
	wait, _ := time.ParseDuration(res.Header.Get("Retry-After") + "s") // 0 if it is absent or a date
	if at, err := http.ParseTime(res.Header.Get("Retry-After")); err == nil {
		wait = time.Until(at)
	}
	f.RetryAfter = min(max(0, wait), maxRetryAfter)
	return f
}
