package smtp

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/probes"
)

// serve runs a mail server for one session. replies maps a command's first word to its reply;
// the default is 250. The returned function stops the server and returns the commands that it
// received.
func serve(t *testing.T, greeting string, replies map[string]string) (string, func() string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var done sync.WaitGroup
	var received strings.Builder
	done.Go(func() {
		c, err := l.Accept()
		if err != nil {
			return
		}
		defer c.Close()
		fmt.Fprintf(c, "%s\r\n", greeting)
		for in := bufio.NewScanner(c); in.Scan(); {
			received.WriteString(in.Text() + "\n")
			word, _, _ := strings.Cut(in.Text(), " ")
			reply := replies[word]
			if reply == "" {
				reply = "250 ok"
			}
			fmt.Fprintf(c, "%s\r\n", reply)
		}
	})
	return l.Addr().String(), func() string { l.Close(); done.Wait(); return received.String() }
}

func TestProbeChecksRecipientWithoutSendingMail(t *testing.T) {
	for name, c := range map[string]struct {
		greeting string
		replies  map[string]string
		options  map[string]string
		verdict  probes.Verdict
		reason   string
	}{
		"accepts the recipient":     {"220 mail.test", nil, nil, probes.Pass, "accepts mail for root@mail.test"},
		"is too busy":               {"421 try later", nil, nil, probes.Fail, "greeting: 421 ⟦try later⟧"},
		"has a full disk":           {"220 mail.test", map[string]string{"MAIL": "452 insufficient storage"}, nil, probes.Fail, "MAIL FROM: 452 ⟦insufficient storage⟧"},
		"rejects the recipient":     {"220 mail.test", map[string]string{"RCPT": "550 no such user\x1b"}, nil, probes.Fail, `RCPT TO: 550 ⟦no such user\x1b⟧`},
		"has no STARTTLS":           {"220 mail.test", map[string]string{"STARTTLS": "502 what?"}, map[string]string{"tls": "any"}, probes.Fail, "STARTTLS: 502 ⟦what?⟧"},
		"is not a mail server":      {"HTTP/1.1 400 Bad Request", nil, nil, probes.Fail, "greeting"},
		"sends an endless greeting": {"220-" + strings.Repeat("x", probes.MaxAnswer), nil, nil, probes.Fail, "exceeds 256 KiB"},
	} {
		t.Run(name, func(t *testing.T) {
			address, end := serve(t, c.greeting, c.replies)
			options := map[string]string{"to": "root@mail.test"}
			for k, v := range c.options {
				options[k] = v
			}
			r := Probe(t.Context(), probes.Target{Address: address, Spec: forestall.ProbeSpec{Options: options, Timeout: forestall.Duration(20 * time.Second)}})
			received := end()
			if r.Verdict != c.verdict || !strings.Contains(r.Reason, c.reason) {
				t.Errorf("%+v, want %s because %s", r, c.verdict, c.reason)
			}
			if strings.Contains(received, "DATA") {
				t.Errorf("the probe sent a message: %s", received)
			}
		})
	}
}
