//go:build smoke

package smoke

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/need"
	"github.com/forestall/forestall/internal/testkit/testcert"
)

const certificateDay = 24 * time.Hour

// tlsCluster has a node in the east and one in the west, and r1, which only routes.
type tlsCluster struct {
	*localcluster.Cluster
	ca     *testcert.Cert
	caFile string

	withoutStandby bool // for the next apply
}

func TestCertificateExpiry(t *testing.T) {
	if os.Getenv("FORESTALL_TEST_REMEDIES") == "" {
		t.Skip("it takes minutes: make test-remedies")
	}
	dir, c := tempDir(t), tlsCluster{ca: testcert.New(t, "ca", nil, 900*certificateDay)}
	c.caFile = testcert.New(t, "old root", nil, -certificateDay).Write(t, filepath.Join(dir, "ca.pem"), c.ca)
	web, more := testcert.New(t, "web", c.ca, 3*certificateDay).Write(t, filepath.Join(dir, "web.pem")), map[string]string{"e1": "slots: 20\n", "w1": "slots: 20\n"}
	for _, id := range []string{"s1", "s2", "s3"} {
		more[id] = fmt.Sprintf("web: {listen: %q, cert_file: %s, key_file: %[2]s}\n", port(t), web)
	}
	c.Cluster = up(t, localcluster.Config{Dir: dir, More: more, Environments: []string{"east", "west", "edge"}, Agents: map[string]string{"e1": "east", "w1": "west", "r1": "edge"}})
	var all sync.WaitGroup // they mostly wait, so -parallel should not limit them
	for name, test := range map[string]func(*testing.T){
		"router": c.routerExpires, "alone": c.onlyInstanceExpires, "warning": c.warnsDaysAhead, "instance": c.instanceExpires, "reload": c.repairLoadsRenewedFile,
		"backend": c.backendExpires, "useless": c.uselessCommandWaits, "lego": c.legoRenews, "databases": c.databases,
	} {
		all.Go(func() { t.Run(name, test) })
	}
	all.Wait()
	c.alert(t, "", "LimitForecast", "server s1, server s2, server s3.*"+web)
	for _, series := range []string{"ca", "server", "node", "workload"} {
		c.shows(t, "forecast --all", `certificate\.`+series+` [^)]*\) valid`)
	}
}

func (c tlsCluster) routerExpires(t *testing.T) {
	file := c.issue(t, "router", time.Minute)
	url := c.apply(t, "router", terminates(file), "")
	c.serves(t, url, true)
	c.alert(t, "router", "LimitImminent", "node r1.*"+file)
	c.serves(t, url, false)
	c.alert(t, "router", "RouteNotServed", "r1.*"+file+".*expired")
	t.Log(c.shows(t, "group describe router --verbose", "UNPROTECTED"))
	c.shows(t, "group describe router -o json", `"fault": ?"node r1 cannot serve`)
	t.Log(c.shows(t, "doctor", "router on r1.{0,200}expired"))
	c.issue(t, "router", 90*certificateDay)
	c.serves(t, url, true)
	c.shows(t, "group describe router", "protection protected")
	c.wantOperations(t, "router", "")
}

func (c tlsCluster) warnsDaysAhead(t *testing.T) {
	file := c.issue(t, "warning", 2*certificateDay)
	c.issue(t, "warning-instance", 2*certificateDay)
	c.apply(t, "warning", terminates(file), c.probe())
	c.alert(t, "warning", "LimitForecast", "node r1.*"+file)
	c.alert(t, "warning", "LimitForecast", "certificate.probe.work.*node e1")
	c.shows(t, "forecast warning", `r1 certificate.listen [^)]*\) expiring`)
	c.shows(t, "group describe warning", "protection protected.*certificate.probe.work on e1")
	if found := c.alerts(t.Context(), "warning", "LimitImminent"); found != "" {
		t.Error(found)
	}
}

func (c tlsCluster) instanceExpires(t *testing.T) {
	c.issue(t, "instance-instance", time.Minute)
	c.apply(t, "instance", "", c.probe())
	c.alert(t, "instance", "RouteNotServed", "e1.*expired")
	wait(t, 3*time.Minute)
	c.alert(t, "instance", "LimitImminent", "node e1")
	t.Log(c.shows(t, "group describe instance", "UNPROTECTED"))
	c.wantOperations(t, "instance", "pre-provision") // it finds the same certificate, and is rolled back
}

func (c tlsCluster) onlyInstanceExpires(t *testing.T) {
	c.issue(t, "alone-instance", time.Minute)
	c.withoutStandby = true
	c.apply(t, "alone", "", c.probe())
	wait(t, 4*time.Minute)
	c.shows(t, "group describe alone", "state Active.*UNPROTECTED: on e1, certificate")
	c.wantOperations(t, "alone", "restart")
}

func (c tlsCluster) repairLoadsRenewedFile(t *testing.T) {
	c.issue(t, "reload-instance", time.Minute)
	url := c.apply(t, "reload", "", c.probe())
	c.shows(t, "forecast reload", "w1 certificate.probe.work")
	c.issue(t, "reload-instance", 90*certificateDay)
	c.serves(t, url, false)
	began := time.Now()
	c.serves(t, url, true)
	t.Log("clients failed for", time.Since(began))
}

func (c tlsCluster) backendExpires(t *testing.T) {
	c.issue(t, "backend-instance", time.Minute)
	url := strings.Replace(c.apply(t, "backend", "protocol: http, backend_tls: verify-full, backend_ca_file: "+c.caFile, ""), "https", "http", 1)
	c.serves(t, url, true)
	for began := time.Now(); time.Since(began) < 3*time.Minute; time.Sleep(200 * time.Millisecond) {
		_ = c.get(t.Context(), url) // the failed requests must not lead to a repair
	}
	c.serves(t, url, false)
	c.alert(t, "backend", "RouteNotServed", "e1.*expired")
	c.wantOperations(t, "backend", "")
}

func (c tlsCluster) uselessCommandWaits(t *testing.T) {
	c.issue(t, "useless-instance", 2*certificateDay)
	c.apply(t, "useless", "", c.probe()+"remedies: [{signal: certificate, command: [/bin/false]}]")
	c.alert(t, "useless", "LimitForecast", "was ineffective")
	wait(t, 3*time.Minute)
	c.wantOperations(t, "useless", "remedy remedy") // one for each member
}

func (c tlsCluster) databases(t *testing.T) {
	need.Program(t, "redis-server")
	secret, file := filepath.Join(c.Dir, "secret"), c.issue(t, "redis", 2*certificateDay)
	if err := errors.Join(os.WriteFile(secret, []byte("test-password"), 0o600), os.Chmod(c.Dir, 0o711), os.Chmod(file, 0o644), os.Chmod(c.caFile, 0o644)); err != nil {
		t.Fatal(err)
	}
	for driver, files := range map[string]string{
		"postgres": "tls: issued", "redis": fmt.Sprintf("tls: {cert_file: %s, key_file: %[1]s, ca_file: %s}", file, c.caFile),
		"mysql": fmt.Sprintf("settings: {ssl_cert: %s, ssl_key: %[1]s}", file),
	} {
		if _, err := c.Apply(t.Context(), fmt.Sprintf("{schema: forestall.group/v1, id: %s, kind: database, driver: %[1]s, home: east, %[1]s: {password_file: %s, %s}}", driver, secret, files)); err != nil {
			t.Fatal(err)
		}
	}
	c.alert(t, "redis", "LimitForecast", "certificate.database of.*node e1.*"+file)
	c.shows(t, "forecast postgres", `certificate.database [^)]*\) valid`)
	c.alert(t, "mysql", "LimitForecast", file)
	if err := os.Chmod(c.issue(t, "redis", 90*certificateDay), 0o644); err != nil {
		t.Fatal(err)
	}
	c.shows(t, "forecast redis", `certificate.database [^)]*\) valid`)
	c.shows(t, "forecast mysql", "a newer certificate, which is not in use")
}

func terminates(file string) string {
	return fmt.Sprintf("protocol: http, backend_tls: require, tls: terminate, cert_file: %s, key_file: %[1]s", file)
}

func (c tlsCluster) probe() string {
	return fmt.Sprintf("probes: [{name: work, type: http, timeout: 3s, http: {path: /}, options: {tls: verify, ca_file: %s}}]\n", c.caFile)
}

func (c tlsCluster) issue(t *testing.T, name string, left time.Duration) (file string) {
	t.Helper()
	return testcert.New(t, name, c.ca, left).Write(t, filepath.Join(c.Dir, name+".pem"))
}

// apply starts an HTTPS service with a standby, and returns its URL on r1. It serves the certificate named ID-instance.
func (c tlsCluster) apply(t *testing.T, id, listen, more string) (url string) {
	t.Helper()
	address, file := port(t), filepath.Join(c.Dir, id+"-instance.pem")
	if _, err := os.Stat(file); err != nil {
		c.issue(t, id+"-instance", 90*certificateDay)
	}
	if !c.withoutStandby {
		more = "standbys: [{environment: west, when: {always: true}}]\n" + more
	}
	script, err := filepath.Abs("testdata/https.py")
	if err == nil {
		_, err = c.Apply(t.Context(), fmt.Sprintf(`schema: forestall.group/v1
id: %s
kind: service
driver: process
writer_policy: multi
home: east
process: {command: [%s, %s, "${address}", %s]}
policy: {autonomy: auto, drill_age: 0s}
listen: {address: %q, nodes: [r1], %s}
%s`, id, need.Program(t, "python3"), script, file, address, listen, more))
	}
	if err != nil {
		t.Fatal(err)
	}
	return "https://" + address
}

func (c tlsCluster) get(ctx context.Context, url string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: c.ca.Pool()}}}
	r, err := client.Do(request)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return errors.New(r.Status)
	}
	return nil
}

// awaitMatch waits until the result of read matches pattern, whatever its white space, and returns it.
func awaitMatch(t *testing.T, pattern string, read func() string) (text string) {
	t.Helper()
	want := regexp.MustCompile(pattern)
	for began := time.Now(); time.Since(began) < 2*time.Minute; time.Sleep(time.Second) {
		if text = read(); want.MatchString(strings.Join(strings.Fields(text), " ")) {
			return text
		}
	}
	t.Fatalf("no match for %q in:\n%s", pattern, text)
	return ""
}

func (c tlsCluster) serves(t *testing.T, url string, want bool) {
	t.Helper()
	awaitMatch(t, fmt.Sprint("^", want), func() string {
		err := c.get(t.Context(), url)
		return fmt.Sprint(err == nil, err)
	})
}

func (c tlsCluster) shows(t *testing.T, command, pattern string) string {
	t.Helper()
	return awaitMatch(t, pattern, func() string { return run(t, c.Command("forestall", strings.Fields(command)...)).out })
}

func (c tlsCluster) alerts(ctx context.Context, group, name string) (summaries string) {
	status, err := c.GetStatus(ctx, &forestallpb.GetStatusRequest{})
	if err != nil {
		return err.Error()
	}
	for _, a := range status.GetAlertList() {
		if a.GetGroup() == group && a.GetName() == name {
			summaries += a.GetSummary() + "\n"
		}
	}
	return summaries
}

func (c tlsCluster) alert(t *testing.T, group, name, pattern string) {
	t.Helper()
	t.Log(name, awaitMatch(t, pattern, func() string { return c.alerts(t.Context(), group, name) }))
}

// wantOperations checks the kinds of a group's operations, apart from those that placed its two members.
func (c tlsCluster) wantOperations(t *testing.T, group, want string) {
	t.Helper()
	r, err := c.ListOperations(t.Context(), &forestallpb.ListOperationsRequest{Group: group})
	var kinds []string
	for _, op := range r.GetOperations() {
		if to := op.GetDestination(); op.GetKind() != string(forestall.PreProvision) || to != group+"-1" && to != group+"-2" {
			t.Log(op.GetId(), op.GetState(), op.GetReason())
			kinds = append(kinds, op.GetKind())
		}
	}
	if got := strings.Join(kinds, " "); err != nil || got != want {
		t.Errorf("got the operations %q, want %q: %v", got, want, err)
	}
}
