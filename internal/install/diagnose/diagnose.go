// Package diagnose holds the installation checks behind `forestall doctor`. The CLI runs
// those of the local host, and the leader those of the cluster. They change nothing.
package diagnose

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Values of Result.Status.
const (
	OK      = "ok"
	Warning = "warning"
	Failed  = "failed"
)

// Result is the outcome of one check.
type Result struct {
	Check   string `json:"check"`
	Status  string `json:"status"`
	Subject string `json:"subject"`
	Detail  string `json:"detail"`
	Remedy  string `json:"remedy,omitempty"`
}

// Report collects results. It is safe for concurrent use, and the zero value is empty.
type Report struct {
	// Dial replaces TCP.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	mu       sync.Mutex // guards all below
	problems []Result
	advice   map[finding]map[string]string // the remedy for each object
	passed   map[string]int
}

// Pass counts a passed check.
func (r *Report) Pass(check string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.passed == nil {
		r.passed = map[string]int{}
	}
	r.passed[check]++
}

// Problem records a warning or a failure.
func (r *Report) Problem(status, check, subject, detail, remedy string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.problems = append(r.problems, Result{check, status, subject, detail, remedy})
}

// Results returns the problems, failures first, and then the passed checks of scope by kind.
func (r *Report) Results(scope string) []Result {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := slices.SortedFunc(slices.Values(r.problems), func(a, b Result) int {
		return cmp.Or(cmp.Compare(a.Status, b.Status), cmp.Compare(a.Check, b.Check), cmp.Compare(a.Subject, b.Subject), cmp.Compare(a.Detail, b.Detail))
	})
	out = append(slices.Compact(out), r.summarize()...)
	slices.SortStableFunc(out, func(a, b Result) int { return cmp.Or(cmp.Compare(a.Status, b.Status), cmp.Compare(a.Check, b.Check)) })
	for _, check := range slices.Sorted(maps.Keys(r.passed)) {
		out = append(out, Result{Check: check, Status: OK, Subject: scope, Detail: fmt.Sprintf("%d passed", r.passed[check])})
	}
	return out
}

// dialTimeout is how long a port may take to accept a connection.
const dialTimeout = 2 * time.Second

func (r *Report) dial(ctx context.Context, address string) (net.Conn, error) {
	if r.Dial != nil {
		return r.Dial(ctx, "tcp", address)
	}
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

// Handshake returns the certificate of the TLS server at address.
func (r *Report) Handshake(ctx context.Context, address string, config *tls.Config) (*x509.Certificate, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	raw, err := r.dial(ctx, address)
	if err != nil {
		return nil, err
	}
	defer raw.Close()
	conn := tls.Client(raw, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	return conn.ConnectionState().PeerCertificates[0], nil
}

// Port checks that address accepts TCP connections from this host, which is named from.
func (r *Report) Port(ctx context.Context, subject, purpose, address, from string) bool {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := r.dial(ctx, address)
	if err == nil {
		_ = conn.Close()
		r.Pass("ports")
		return true
	}
	remedy := "check that the host is up, and allow this port in the firewall"
	if _, unresolved := errors.AsType[*net.DNSError](err); unresolved {
		remedy = "add the name to DNS, or to /etc/hosts on " + from
	} else if errors.Is(err, syscall.ECONNREFUSED) {
		remedy = "start the service, and check its listen address and the firewall"
	}
	r.Problem(Failed, "ports", subject, fmt.Sprintf("%s cannot reach the %s port: %v", from, purpose, err), remedy)
	return false
}

// ExcuseFormerServers turns the failure to reach a configured server into a warning if its address is not among
// those of the members. It compares only IP addresses, because a name may refer to any member.
func (r *Report) ExcuseFormerServers(members []string) {
	isName := func(address string) bool { _, err := netip.ParseAddrPort(address); return err != nil }
	if len(members) == 0 || slices.ContainsFunc(members, isName) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, p := range r.problems {
		if address, ok := strings.CutPrefix(p.Subject, "server "); ok && p.Check == "ports" && !isName(address) && !slices.Contains(members, address) {
			r.problems[i] = Result{
				p.Check, Warning, p.Subject, "is unreachable, and the cluster has no server at this address",
				"replace it in /etc/forestall/*.yaml and ~/.config/forestall/config.yaml with: " + strings.Join(members, ", "),
			}
		}
	}
}

const syncClock = "synchronize the clock, for example with: timedatectl set-ntp true"

// Clock checks a clock's offset from that of reference.
func (r *Report) Clock(subject, reference string, offset time.Duration) {
	status := Failed
	switch offset = offset.Abs(); {
	case offset <= 500*time.Millisecond:
		r.Pass("clocks")
		return
	case offset <= 2*time.Second:
		status = Warning
	}
	r.Problem(status, "clocks", subject, fmt.Sprintf("the clock differs by %s from that of %s", offset.Round(100*time.Millisecond), reference), syncClock)
}

// Certificate checks a period of validity. Certificates are renewed with a third of it
// left, so less than a quarter means that renewal fails.
func (r *Report) Certificate(subject string, from, until time.Time, remedy string) {
	switch left := time.Until(until); {
	case left <= 0:
		r.Problem(Failed, "certificates", subject, "the certificate expired at "+until.UTC().Format(time.RFC3339), remedy)
	case time.Now().Before(from):
		r.Problem(Failed, "certificates", subject, "the certificate is not valid until "+from.UTC().Format(time.RFC3339), syncClock)
	case left < min(until.Sub(from)/4, 90*24*time.Hour):
		r.Problem(Warning, "certificates", subject, "the certificate expires at "+until.UTC().Format(time.RFC3339), remedy)
	default:
		r.Pass("certificates")
	}
}

// Watchdog records the state of a guardian's watchdog. Each problem is empty, or has the form "problem; remedy".
func (r *Report) Watchdog(subject, failure, weakness string) {
	switch detail, remedy, _ := strings.Cut(cmp.Or(failure, weakness), "; "); {
	case failure != "":
		r.Problem(Failed, "watchdog", subject, "the guardian's watchdog does not work: "+detail, remedy)
	case weakness != "":
		r.Problem(Warning, "watchdog", subject, "the guardian's watchdog: "+detail, remedy)
	default:
		r.Pass("watchdog")
	}
}

// Remedies for a certificate that has not been renewed.
const (
	RenewServer = "make tls_dir writable for the server and restart it; see its log"
	RenewAgent  = "check that the agent reaches the servers; after expiry, delete tls in its data directory and join with a new token"
	RenewCA     = "rotate the CA; see docs/guides/security.md"
	RenewUser   = "log in with a new token, or run forestall-server admin on a server"
)

// Voter is a voting server.
type Voter struct {
	ID, Host string
	Domain   []string // empty if unknown
	Alive    bool
}

// Quorum checks that the voters survive the loss of one host or failure domain.
func (r *Report) Quorum(voters []Voter) {
	const add = "add servers in other failure domains, up to 3 or 5; to add hosts, run: forestall token create --role host"
	places, majority := map[string][]string{}, len(voters)/2+1
	var down, unplaced []string
	for _, v := range voters {
		places["host "+v.Host] = append(places["host "+v.Host], v.ID)
		if !v.Alive {
			down = append(down, v.ID)
		} else if len(v.Domain) == 0 {
			unplaced = append(unplaced, v.ID)
		}
		for i := range v.Domain {
			// Skip a parent failure domain, such as a region, that contains all servers. That is a
			// deliberate choice and not a placement error.
			if prefix := v.Domain[:i+1]; len(prefix) == len(v.Domain) || slices.ContainsFunc(voters, func(o Voter) bool { return len(o.Domain) > i && !slices.Equal(o.Domain[:i+1], prefix) }) {
				place := "failure domain " + strings.Join(prefix, "/")
				places[place] = append(places[place], v.ID)
			}
		}
	}
	switch {
	case len(voters)-len(down) < majority:
		r.Problem(Failed, "quorum", "cluster", "the quorum is lost; unreachable voters: "+strings.Join(down, ", "), "start them, or recover from quorum loss; see docs/guides/operations.md")
	case len(down) > 0:
		r.Problem(Failed, "quorum", "cluster", "unreachable voters: "+strings.Join(down, ", "), "start them, or replace them; see docs/guides/operations.md")
	default:
		r.Pass("quorum")
	}
	if len(voters) < 3 {
		r.Problem(Warning, "quorum", "cluster", fmt.Sprintf("losing one server stops all failovers (voters: %d)", len(voters)), add)
		return
	}
	if len(voters)%2 == 0 {
		r.Problem(Warning, "quorum", "cluster", fmt.Sprintf("%d voters survive no more failures than %d", len(voters), len(voters)-1), "add or remove one server")
	}
	if len(unplaced) > 0 {
		r.Problem(Warning, "quorum", "cluster", "the location of these servers is unknown: "+strings.Join(unplaced, ", "), "set failure_domain in their configuration and restart them, one at a time")
	}
	for place, ids := range places {
		if len(voters)-len(ids) >= majority {
			r.Pass("quorum")
			continue
		}
		r.Problem(Warning, "quorum", place, "its loss would lose the quorum, because it has the voters "+strings.Join(ids, ", "), "replace servers so that less than half of them are there")
	}
}
