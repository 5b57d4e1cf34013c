// Package smtp checks that a mail server accepts a recipient. It sends no message.
package smtp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/smtp"
	"net/textproto"

	"github.com/forestall/forestall/probes"
)

// Probe implements the smtp probe type. The options from and to set the envelope
// addresses, and tls enables STARTTLS.
func Probe(ctx context.Context, t probes.Target) probes.Result { return probes.Run(ctx, t, work) }

func work(ctx context.Context, t probes.Target) (a probes.Answer, err error) {
	secure, err := probes.TLS(t, t.Spec.Options["tls"], &a.Ends)
	if err != nil {
		return a, err
	}
	conn, err := probes.Dial(ctx, "tcp", t.Endpoint())
	if err != nil {
		return a, err
	}
	defer conn.Close() //nolint:errcheck // it is not used again
	c, err := smtp.NewClient(conn, t.Host())
	if err != nil {
		return a, said("greeting", err)
	}
	if err := c.Hello("forestall-probe"); err != nil {
		return a, said("EHLO", err)
	}
	if secure != nil {
		if err := c.StartTLS(secure); err != nil {
			return a, said("STARTTLS", err)
		}
	}
	to := t.Spec.Options["to"]
	if err := c.Mail(cmp.Or(t.Spec.Options["from"], to)); err != nil {
		return a, said("MAIL FROM", err)
	}
	if err := c.Rcpt(to); err != nil {
		return a, said("RCPT TO", err)
	}
	c.Reset() //nolint:errcheck // it has agreed
	c.Quit()  //nolint:errcheck // it has agreed
	a.Reason = "accepts mail for " + to
	return a, nil
}

// said names the step, and makes a server's words fit for people.
func said(step string, err error) error {
	if reply, ok := errors.AsType[*textproto.Error](err); ok {
		return fmt.Errorf("%s: %d %s", step, reply.Code, probes.Line(reply.Msg))
	}
	return fmt.Errorf("%s: %w", step, err)
}
