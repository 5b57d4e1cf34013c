package receiver

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/testkit/testcert"
	"github.com/forestall/forestall/server/internal/notice"
)

type receivedMail struct {
	From, Body string
	To         []string
	TLS, Login bool
	Headers    map[string]string
}

// startMailServer returns the address of an aiosmtpd, its CA, and a function that returns its next mail.
func startMailServer(t *testing.T, mode string) (address, ca string, next func() receivedMail) {
	if testing.Short() {
		t.Skip("starts real servers: not in -short")
	}
	cert := testcert.New(t, "mail", nil, time.Hour)
	cmd := exec.CommandContext(t.Context(), "/usr/bin/python3", "testdata/mailserver.py", mode, cert.Write(t, filepath.Join(t.TempDir(), "mail.pem")))
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	lines, port := json.NewDecoder(out), 0
	if err := lines.Decode(&port); err != nil {
		t.Fatalf("the mail server did not start; install python3-aiosmtpd: %v", err)
	}
	return fmt.Sprint("127.0.0.1:", port), string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})), func() (m receivedMail) {
		t.Helper()
		if err := lines.Decode(&m); err != nil {
			t.Fatal(err)
		}
		return m
	}
}

func TestMailLogsInOnlyOverVerifiedTLS(t *testing.T) {
	for mode, scheme := range map[string]string{"plain": "smtp", "starttls": "smtp", "smtps": "smtps"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			address, ca, next := startMailServer(t, mode)
			send := func(login, query, ca string) *Failure {
				return Sender{}.Send(t.Context(), normalized(t, Target{URL: scheme + "://" + login + address + "?to=ops@example.com" + query, CA: ca}), alert("down", false))
			}
			for what, f := range map[string]*Failure{
				"an unknown CA": send("ann:right@", "", ""), "tls=required and an unknown CA": send("", "&tls=required", ""), "a wrong password": send("ann:SECRET@", "", ca),
			} {
				if f == nil || f.Rejected || strings.Contains(f.Reason, "SECRET") {
					t.Errorf("with %s: %+v", what, f)
				}
			}
			switch f := send("ann:right@", "", ca); {
			case (f == nil) == (mode == "plain"):
				t.Fatalf("login: %v", f)
			case f == nil:
				if m := next(); !m.TLS || !m.Login {
					t.Errorf("login: %+v", m)
				}
			}
			if mode == "smtps" {
				return
			}
			if f := send("", "", ""); f != nil {
				t.Fatal(f)
			}
			if m := next(); m.TLS != (mode == "starttls") {
				t.Errorf("without a login: %+v", m)
			}
		})
	}
}

func TestMailKeepsUsersTextOutOfItsHeaders(t *testing.T) {
	t.Parallel()
	address, _, next := startMailServer(t, "plain")
	target := normalized(t, Target{URL: "smtp://" + address + "?to=ops+db@example.com,dba@example.org"})
	for _, m := range []Message{failover(notice.Critical, markupText), alert(markupText, false)} {
		if f := (Sender{}).Send(t.Context(), target, m); f != nil {
			t.Fatal(f)
		}
		got := next()
		if got.From != "forestall@example.com" || !slices.Equal(got.To, []string{"ops+db@example.com", "dba@example.org"}) || got.Headers["Bcc"] != "" ||
			strings.TrimSpace(got.Headers["Subject"]) != m.text().heading("prod") || !strings.Contains(got.Headers["Message-ID"], m.id()) ||
			!strings.Contains(got.Body, "ü  Bcc: eve@example.com") || strings.Contains(got.Body, "\nData loss: none") {
			t.Errorf("%+v", got)
		}
	}
	if f := (Sender{}).Send(t.Context(), target, alert("spam", false)); f == nil || !f.Rejected {
		t.Errorf("a permanent error: %+v", f)
	}
}

func TestRefusedRecipientDoesNotBlockTheOthers(t *testing.T) {
	t.Parallel()
	address, _, next := startMailServer(t, "plain")
	send := func(to string) *Failure {
		return Sender{}.Send(t.Context(), normalized(t, Target{URL: "smtp://" + address + "?to=" + to}), alert("down", false))
	}
	if f := send("gone@example.com,gone2@example.com"); f == nil || f.Rejected {
		t.Errorf("a mail that nobody got must be retried: %+v", f)
	}
	if f := send("gone@example.com,ops@example.com"); f == nil || !f.Rejected || !strings.Contains(f.Reason, "gone@example.com") {
		t.Fatalf("the failure must name the recipient, and end the retries: %+v", f)
	}
	if got := next(); !slices.Equal(got.To, []string{"ops@example.com"}) {
		t.Errorf("%+v", got)
	}
}

func TestMailBeyondLoopbackNeedsVerifiedTLS(t *testing.T) {
	for _, mode := range []string{"plain", "starttls"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			address, _, next := startMailServer(t, mode)
			url := "smtp://" + strings.Replace(address, "127.0.0.1", "0.0.0.0", 1) + "?to=ops@example.com" // it also reaches this host
			f := Sender{}.Send(t.Context(), normalized(t, Target{URL: url}), alert("secret", false))
			if f == nil || f.Rejected || !strings.Contains(f.Reason, "&tls=optional") {
				t.Fatalf("by default: %+v", f)
			}
			if f := (Sender{}).Send(t.Context(), normalized(t, Target{URL: url + "&tls=optional"}), alert("down", false)); f != nil {
				t.Fatal(f)
			}
			if m := next(); strings.Contains(m.Body, "secret") || m.TLS != (mode == "starttls") {
				t.Errorf("with tls=optional: %+v", m)
			}
		})
	}
}
