package receiver

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	netmail "net/mail"
	"net/url"
	"strings"

	"github.com/wneessen/go-mail"

	"github.com/forestall/forestall/internal/net/netallow"
)

// mailOptions holds the query of an smtp:// or smtps:// URL.
type mailOptions struct {
	to   []string
	from string
	tls  string // required, optional or ""
}

func parseMail(u *url.URL) (o mailOptions, _ error) {
	query, err := url.ParseQuery(strings.ReplaceAll(u.RawQuery, "+", "%2B")) // as in ops+db@example.com
	if err != nil || strings.Trim(u.Path, "/")+u.Fragment != "" {
		return o, invalid("url", "use smtp://[USER@]HOST[:PORT]?to=ADDRESS[,ADDRESS], with special characters percent-encoded")
	}
	for key, values := range query {
		list, err := netmail.ParseAddressList(strings.Join(values, ","))
		switch {
		case key == "tls" && len(values) == 1 && (values[0] == "required" || values[0] == "optional"):
			o.tls = values[0]
		case key != "to" && key != "from":
			return o, invalid("url", "use only the parameters to, from, and tls=required or tls=optional")
		case err != nil, len(list) == 0, key == "from" && len(list) > 1:
			return o, invalid("url", "set %s to a mail address, such as ops@example.com", key)
		case key == "from":
			o.from = list[0].String()
		default:
			for _, a := range list {
				o.to = append(o.to, a.Address)
			}
		}
	}
	if len(o.to) == 0 {
		return o, invalid("url", "add the recipient, as in ?to=ops@example.com")
	}
	if user, err := netmail.ParseAddress(u.User.Username()); err == nil {
		o.from = cmp.Or(o.from, user.String())
	}
	o.from = cmp.Or(o.from, "forestall"+o.to[0][strings.LastIndexByte(o.to[0], '@'):])
	return o, nil
}

func (t *Target) normalizeMail(u *url.URL) error {
	if password, ok := u.User.Password(); ok {
		if t.Secret != "" {
			return invalid("secret", "omit it; the URL already contains a password")
		}
		t.Secret, u.User = password, url.User(u.User.Username())
	}
	switch user := u.User.Username(); {
	case user == "" && t.Secret != "":
		return invalid("url", "add the user who logs in with the password, as in smtp://USER@HOST:587")
	case user != "" && t.Secret == "":
		return invalid("secret", "give the user's password")
	}
	o, err := parseMail(u)
	if err == nil && o.tls == "optional" && (u.Scheme == "smtps" || t.Secret != "" || t.CA != "") {
		return invalid("url", "remove tls=optional; smtps, a login and a CA all need verified TLS")
	}
	return err
}

// WithOptionalTLS returns t as releases before 0.6.0 used it, and whether that is less safe.
func (t Target) WithOptionalTLS() (Target, bool) {
	u, err := url.Parse(t.URL)
	if err != nil || u.Scheme != "smtp" || t.Secret != "" || t.CA != "" || isLoopback(u.Hostname()) || u.Query().Has("tls") {
		return t, false
	}
	t.URL += "&tls=optional"
	return t, true
}

func isLoopback(host string) bool { return host == "localhost" || net.ParseIP(host).IsLoopback() }

func composeMail(o mailOptions, m Message) (*mail.Msg, error) {
	t, msg := m.text(), mail.NewMsg(mail.WithNoDefaultUserAgent())
	msg.Subject(t.heading(m.Cluster))
	msg.SetMessageIDWithValue(m.id() + "@forestall.invalid")
	msg.SetGenHeader("Auto-Submitted", "auto-generated") // prevents automatic replies (RFC 3834)
	msg.SetBodyString(mail.TypeTextPlain, t.title+"\n\n"+t.body())
	return msg, errors.Join(msg.From(o.from), msg.To(o.to...))
}

// sendMail sends one mail to all recipients. If the server refuses some of them, each gets its own.
func sendMail(ctx context.Context, t Target, u *url.URL, m Message) error {
	o, err := parseMail(u)
	if err != nil {
		return err
	}
	err = deliverMail(ctx, t, u, o, m)
	if refusal, ok := errors.AsType[*mail.SendError](err); !ok || refusal.Reason != mail.ErrSMTPRcptTo || len(o.to) == 1 {
		return err
	}
	recipients := o.to
	var failures []error
	for _, to := range recipients {
		o.to = []string{to}
		if err := deliverMail(ctx, t, u, o, m); err != nil {
			failures = append(failures, err)
		}
	}
	if len(failures) == 0 || len(failures) == len(recipients) {
		return errors.Join(failures...)
	}
	// A retry would repeat the mail for the others, and delay their next one.
	return &Failure{Reason: "only some recipients got the mail: " + failures[0].Error(), Rejected: true}
}

// deliverMail requires TLS with a verified certificate. With tls=optional, which is the default on loopback without a
// login or a CA, it uses STARTTLS if the server offers it, and accepts any certificate (RFC 7435).
func deliverMail(ctx context.Context, t Target, u *url.URL, o mailOptions, m Message) error {
	msg, err := composeMail(o, m)
	if err != nil {
		return err
	}
	conn, err := netallow.Dial(ctx, net.Dialer{Timeout: dialTimeout}, "tcp", address(u))
	if err != nil {
		return err
	}
	raw := conn
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { raw.Close() })()
	config, policy := t.tlsConfig(u.Hostname()), mail.TLSOpportunistic
	switch {
	case u.Scheme == "smtps": // with TLSOpportunistic, the library finds that the connection is already encrypted
		conn = tls.Client(raw, config)
	case o.tls == "required" || t.Secret != "" || t.CA != "" || o.tls == "" && !isLoopback(u.Hostname()):
		policy = mail.TLSMandatory
	default:
		config.InsecureSkipVerify = true
	}
	options := []mail.Option{
		mail.WithTLSPolicy(policy), mail.WithTLSConfig(config), mail.WithTimeout(2 * timeout), // ctx ends first
		mail.WithDialContextFunc(func(context.Context, string, string) (net.Conn, error) { return conn, nil }),
	}
	if t.Secret != "" {
		options = append(options, mail.WithSMTPAuth(mail.SMTPAuthAutoDiscover), mail.WithUsername(u.User.Username()), mail.WithPassword(t.Secret))
	}
	client, err := mail.NewClient(u.Hostname(), options...)
	if err != nil {
		return err
	}
	if err = client.DialAndSendWithContext(ctx, msg); err == nil || msg.IsDelivered() { // a failed QUIT does not undo the delivery
		return nil
	}
	if refusal, ok := errors.AsType[*mail.SendError](err); ok && refusal.Reason == mail.ErrSMTPDataClose && refusal.ErrorCode() >= 500 {
		return &Failure{Reason: err.Error(), Rejected: true}
	}
	if _, untrusted := errors.AsType[*tls.CertificateVerificationError](err); untrusted || strings.Contains(err.Error(), "does not support STARTTLS") {
		remedy := "; give the server a trusted certificate, or pass its CA with --ca-file"
		if u.Scheme == "smtp" && t.Secret == "" {
			remedy += ", or accept unprotected mail with &tls=optional"
		}
		return &Failure{Reason: err.Error() + remedy, Unverified: true}
	}
	return err
}
