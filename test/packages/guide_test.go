//go:build smoke

package packages

import (
	"bytes"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/testkit/lab/systemd"
	"github.com/forestall/forestall/internal/testkit/need"
	"github.com/forestall/forestall/internal/testkit/testcert"
)

// bridge is the test's own address on the hosts' network.
const bridge = "192.168.56.1"

// TestInstallationGuide runs the commands of docs/guides/install.md on three hosts, with the loss
// of the primary's host before the uninstall, and a crash and a reboot after it.
func TestInstallationGuide(t *testing.T) {
	if testing.Short() {
		t.Skip("needs the packages")
	}
	need.Program(t, "/usr/sbin/nginx")
	s := newSiteWith(t, systemd.Options{Units: []string{"nginx.service"}, Copy: []string{"/etc/nginx"}}, servers...)
	for host := range s.hosts {
		s.run(host, `mkdir -p /var/{log,lib}/nginx /var/www/html /etc/apt/{apt.conf,preferences}.d /var/{cache/apt/archives,lib/apt/lists}/partial /var/log/apt /var/lib/dpkg/updates
			echo "page of $HOSTNAME" >/var/www/html/index.html; echo %s mail.example.com >>/etc/hosts; cp %q/*.deb .`, bridge, s.packages("v0.0.1"))
	}
	s.run("s1", "systemctl enable --now nginx")
	webhook, mail := s.startWebhook(), s.startMailServer()
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.try("s3", "forestall status; forestall operation list; forestall notify notices; forestall group describe orders"))
		}
	})

	blocks := s.blocks("install.md", "sh")
	setup, check, uninstall := blocks[:len(blocks)-2], blocks[len(blocks)-2:len(blocks)-1], blocks[len(blocks)-1:]
	began := time.Now()
	output, commands := s.follow(setup, webhook.url)
	if t.Logf("%d commands took %s", commands, time.Since(began).Round(time.Second)); commands > 10 {
		t.Error("the guide has more than ten commands")
	}
	s.follow(check, "")
	readme, err := os.ReadFile(filepath.Join(s.repo, "README.md"))
	s.check(err)
	for _, command := range regexp.MustCompile(`(?m)^(apt|forestall) .*`).FindAllString(strings.Join(setup, ""), -1) {
		if !bytes.Contains(readme, []byte(command)) {
			t.Errorf("the README lacks: %s", command)
		}
	}

	connect := regexp.MustCompile(`(?m)^    (.*psql .*)$`).FindStringSubmatch(output)
	if connect == nil {
		t.Fatal("no command to connect was printed")
	}
	s.run("s1", "%s -c 'create table t (id int)'", connect[1])
	password := s.run("s2", "forestall secret show orders")
	query := func(address, sql string) string {
		return fmt.Sprintf("PGCONNECT_TIMEOUT=3 psql postgresql://orders:%s@%s/orders -qAt -c %q", password, address, sql)
	}
	s.run("s3", "%s", query("127.0.0.1:6432", "insert into t select generate_series(1, 100)"))

	lost := s.primary("orders")
	survivor := servers[(slices.Index(servers, lost)+1)%len(servers)]
	s.powerOff(lost)
	began = time.Now()
	s.await(survivor, query("127.0.0.1:6432", "insert into t values (101) on conflict do nothing"), ``)
	t.Logf("writes resumed %s after the loss of %s", time.Since(began).Round(time.Second), lost)
	s.await(survivor, "curl -sf -m 2 http://127.0.0.1:8080/", "page of s")
	summary := fmt.Sprintf("orders failed over from %s to %s", lost, s.primaryFrom(survivor, "orders"))
	s.awaitText("the webhook", webhook.text, summary)
	s.awaitText("the mail server", mail, summary)

	s.powerOn(lost)
	for _, group := range []string{"nginx", "orders"} {
		s.await(lost, "forestall group describe "+group, `protection +protected`)
	}
	s.await(lost, "forestall node list -o json | grep -c '\"connected\": true'", `^3$`)
	checkNotice(t, webhook.text(), summary)
	if n := len(regexp.MustCompile("(?m)^Subject: .*"+summary).FindAllString(mail(), -1)); n != 1 {
		t.Errorf("%d mails announce the failover:\n%s", n, mail())
	}

	output, _ = s.follow(uninstall, "")
	primary, web := regexp.MustCompile(`primary at (\S+),`).FindStringSubmatch(output), regexp.MustCompile(`active at (\S+),`).FindStringSubmatch(output)
	if primary == nil || web == nil {
		t.Fatal("the workloads' addresses were not printed")
	}
	serving := func() {
		s.await("s3", query(primary[1], "insert into t values (102); select count(distinct id) from t"), `^102$`)
		s.await("s3", "curl -sf -m 2 http://"+web[1], "page of s")
	}
	serving()
	for _, host := range servers {
		s.run(host, `test ! -e /usr/lib/forestall; test -z "$(pgrep ^forestall)"
			for unit in $(systemctl list-units --plain --no-legend --state=running nginx.service 'postgres-*' | cut -d ' ' -f 1); do systemctl kill --signal=KILL $unit; done`)
	}
	serving()
	for _, host := range servers {
		s.reboot(host)
	}
	serving()
}

// follow runs blocks of the guide, each line on the hosts that its comment names. It returns their
// output and the number of commands.
func (s *site) follow(blocks []string, webhook string) (output string, commands int) {
	var hosts []string
	for line := range strings.Lines(strings.Join(blocks, "")) {
		if where, ok := strings.CutPrefix(strings.TrimSpace(line), "# On "); ok {
			if hosts = []string{where}; where == "each host" {
				hosts = servers
			}
			continue
		}
		if printed := regexp.MustCompile(`(?m)^    (echo .* forestall join)$`).FindStringSubmatch(output); printed != nil {
			line = strings.Replace(line, "echo TOKEN | forestall join", printed[1], 1)
		}
		for _, host := range hosts {
			out := s.run(host, "%s", strings.Replace(line, "WEBHOOK_URL", webhook, 1))
			s.Logf("%s# %s%s", host, line, out)
			output += out + "\n"
			commands++
		}
	}
	return output, commands
}

func (s *site) primary(group string) string { return s.primaryFrom("s1", group) }

// primaryFrom asks host for the node of a group's primary.
func (s *site) primaryFrom(host, group string) string {
	var list struct {
		Resources []struct{ Group, Node, Role string }
	}
	s.check(json.Unmarshal([]byte(s.await(host, "forestall resource list -o json 2>/dev/null", `"writer"`)), &list))
	for _, r := range list.Resources {
		if r.Group == group && r.Role == "writer" {
			return r.Node
		}
	}
	s.Fatalf("group %s has no primary", group)
	return ""
}

// checkNotice checks that the webhook got one notice with summary, and that it is complete.
func checkNotice(t *testing.T, received, summary string) {
	var found int
	for line := range strings.Lines(received) {
		var message struct {
			Summary string
			Notice  map[string]any
		}
		if json.Unmarshal([]byte(line), &message) != nil || message.Summary != summary {
			continue
		}
		found++
		t.Logf("notice: %s", line)
		if n := message.Notice; n["reason"] == nil || n["downtime"] == nil || n["data_loss"] != "none" {
			t.Error("the notice lacks the reason or the downtime, or reports a loss")
		}
	}
	if found != 1 {
		t.Errorf("%d notices announce the failover:\n%s", found, received)
	}
}

// receiver collects what it is sent.
type receiver struct {
	url string

	mu       sync.Mutex
	received bytes.Buffer
}

func (r *receiver) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.received.Write(p)
}

func (r *receiver) text() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.received.String()
}

// startWebhook starts a receiver whose text has one line per request.
func (s *site) startWebhook() *receiver {
	l, err := net.Listen("tcp", bridge+":0")
	s.check(err)
	r := &receiver{url: "http://" + l.Addr().String() + "/forestall"}
	server := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) {
		body, _ := io.ReadAll(req.Body)
		fmt.Fprintf(r, "%s\n", bytes.TrimSpace(body))
	})}
	go server.Serve(l)
	s.Cleanup(func() { server.Close() })
	return r
}

// startMailServer starts aiosmtpd, and returns a function that returns all mails.
func (s *site) startMailServer() func() string {
	if err := exec.Command("/usr/bin/python3", "-c", "import aiosmtpd").Run(); err != nil {
		need.Missing(s, "needs the package python3-aiosmtpd: %v", err)
	}
	r := new(receiver)
	pair := testcert.New(s.T, "mail", nil, time.Hour, func(c *x509.Certificate) { c.DNSNames = []string{"mail.example.com"} })
	for _, host := range s.hosts {
		host.WriteFile("/etc/ssl/certs/mail.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Raw})), 0o644)
	}
	file := pair.Write(s.T, filepath.Join(s.TempDir(), "mail.pem"))
	server := exec.CommandContext(s.Context(), "/usr/bin/python3", "-u", "-m", "aiosmtpd", "-n", "-l", bridge+":25", "--tlscert", file, "--tlskey", file)
	server.Stdout, server.Stderr = r, r
	s.check(server.Start())
	s.Cleanup(func() { server.Wait() })
	s.await("s1", "exec 3<>/dev/tcp/"+bridge+"/25", ``)
	return r.text
}

func (s *site) awaitText(who string, text func() string, want string) {
	s.Helper()
	poll := time.NewTicker(200 * time.Millisecond)
	defer poll.Stop()
	for deadline := time.Now().Add(2 * time.Minute); !strings.Contains(text(), want); <-poll.C {
		if time.Now().After(deadline) {
			s.Fatalf("%s has not received %q, but:\n%s", who, want, text())
		}
	}
}
