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
	defer conn.Close()
	c, err := smtp.NewClient(conn, t.Host())
	if err != nil {
		return a, stepError("greeting", err)
	}
	if err := c.Hello("forestall-probe"); err != nil {
		return a, stepError("EHLO", err)
	}
	if secure != nil {
		if err := c.StartTLS(secure); err != nil {
			return a, stepError("STARTTLS", err)
		}
	}
	to := t.Spec.Options["to"]
	if err := c.Mail(cmp.Or(t.Spec.Options["from"], to)); err != nil {
		return a, stepError("MAIL FROM", err)
	}
	if err := c.Rcpt(to); err != nil {
		return a, stepError("RCPT TO", err)
	}
	c.Reset()
	c.Quit()
	a.Reason = "accepts mail for " + to
	return a, nil
}

// stepError adds the SMTP step to err, and escapes and shortens the server's reply for
// display.
func stepError(step string, err error) error {
	if reply, ok := errors.AsType[*textproto.Error](err); ok {
		err = fmt.Errorf("%s: %d %s", step, reply.Code, probes.Quote(reply.Msg))
		switch reply.Code {
		case 421, 450: // connection limits, rate limits and greylisting
			return probes.Busy(err)
		case 530: // the server requires a login or STARTTLS
			return probes.Unclear(err)
		}
		return err
	}
	return fmt.Errorf("%s: %w", step, err)
}
