package diagnose

import (
	"context"
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"
)

func problems(t *testing.T, r *Report) (text string) {
	for _, result := range r.Results("") {
		if result.Status != OK {
			text += fmt.Sprintf("%s %s: %s\n", result.Status, result.Subject, result.Detail)
		}
		if (result.Status == OK) != (result.Remedy == "") {
			t.Errorf("only problems have a remedy, and all of them: %+v", result)
		}
	}
	return text
}

func TestQuorumPlacement(t *testing.T) {
	for voters, want := range map[string]string{ // HOST/DOMAIN, with ! for a voter that is down
		"a/eu/x b/eu/y c/eu/z": "",
		"a/x b/x c/y d/y e/z":  "",
		"a/eu/x b/eu/x c/eu/y": "warning failure domain eu/x:",
		"a/eu/x b/eu/y c/us/x": "warning failure domain eu:",
		"a/x b/x c/x":          "warning failure domain x:",
		"a/x a/y c/z":          "warning host a:",
		"a/x":                  "losing one server",
		"a/w b/x c/y d/z":      "4 voters",
		"a b/y c/z":            "unknown: 0",
		"a/x b/y !c/z":         "failed cluster: unreachable voters: 2",
		"a/x !b/y !c/z":        "the quorum is lost",
	} {
		var r Report
		var list []Voter
		for i, v := range strings.Fields(voters) {
			path := strings.Split(v, "/")
			list = append(list, Voter{ID: fmt.Sprint(i), Host: path[0], Domain: path[1:], Alive: v[0] != '!'})
		}
		r.Quorum(list)
		if got := problems(t, &r); !strings.Contains(got, want) || strings.Count(got, "\n") != min(len(want), 1) {
			t.Errorf("%s: got %q, want %q", voters, got, want)
		}
	}
}

func TestClocksAndCertificates(t *testing.T) {
	certificate := func(age int) func(*Report) {
		from := time.Now().AddDate(0, 0, -age)
		return func(r *Report) { r.Certificate("s1", from, from.AddDate(0, 0, 90), RenewServer) }
	}
	clock := func(offset time.Duration) func(*Report) { return func(r *Report) { r.Clock("s1", "s2", offset) } }
	for want, checks := range map[string][]func(*Report){
		"":      {certificate(61), clock(100 * time.Millisecond)},
		Warning: {certificate(80), clock(time.Second)},
		Failed:  {certificate(91), certificate(-1), clock(-time.Minute)},
	} {
		for i, check := range checks {
			var r Report
			check(&r)
			if got, _, _ := strings.Cut(problems(t, &r), " "); got != want {
				t.Errorf("case %d: got %q, want %q", i, got, want)
			}
		}
	}
}

func TestRemovedServerIsOnlyAWarning(t *testing.T) {
	r := Report{Dial: func(context.Context, string, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }}
	for _, address := range []string{"192.0.2.1:7400", "192.0.2.1:7400", "192.0.2.2:7400", "s3:7400"} {
		r.Port(t.Context(), "server "+address, "API", address, ThisHost)
	}
	r.ExcuseFormerServers([]string{"192.0.2.2:7400", "192.0.2.3:7400"})
	const want = `failed server 192.0.2.2:7400: this host cannot reach the API port: connection refused
failed server s3:7400: this host cannot reach the API port: connection refused
warning server 192.0.2.1:7400: is unreachable, and the cluster has no server at this address
`
	if got := problems(t, &r); got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
}
