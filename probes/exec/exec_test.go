package exec

import (
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/testkit/need"
	"github.com/forestall/forestall/probes"
)

func TestExitStatusFollowsNagiosConvention(t *testing.T) {
	for name, c := range map[string]struct {
		script  string
		verdict probes.Verdict
		reason  string
	}{
		"ok":            {"echo 'DISK OK - 3 GiB free|free=3;1;0'; echo more", probes.Pass, "⟦DISK OK - 3 GiB free⟧"},
		"stderr":        {"echo deprecated >&2; echo 'DISK OK'", probes.Pass, "⟦DISK OK⟧"},
		"warning":       {"echo 'nearly full'; exit 1", probes.Pass, "warning: ⟦nearly full⟧"},
		"critical":      {"echo 'full' >&2; exit 2", probes.Fail, "⟦full⟧"},
		"unknown":       {"echo 'no such disk'; exit 3", probes.Inconclusive, "exit status 3: ⟦no such disk⟧"},
		"anything else": {"exit 77", probes.Inconclusive, "exit status 77: no output"},
		"a signal":      {"kill -9 $$", probes.Inconclusive, "signal: killed: no output"},
	} {
		t.Run(name, func(t *testing.T) {
			r := Probe(t.Context(), probes.Target{Spec: forestall.ProbeSpec{Command: []string{"/bin/sh", "-c", c.script}, Timeout: forestall.Duration(10 * time.Second)}})
			if r.Verdict != c.verdict || r.Reason != c.reason {
				t.Errorf("%+v, want %s because %q", r, c.verdict, c.reason)
			}
		})
	}
}

func TestCommandThatCannotRunIsInconclusive(t *testing.T) {
	for _, command := range [][]string{nil, {"/no/such/plugin"}, {"/bin/true", "${nonsense}"}} {
		if r := Probe(t.Context(), probes.Target{Spec: forestall.ProbeSpec{Command: command}}); r.Verdict != probes.Inconclusive || r.Reason == "" {
			t.Errorf("%v: %+v", command, r)
		}
	}
}

func TestVariablesAreExpandedWithoutShell(t *testing.T) {
	r := Probe(t.Context(), probes.Target{
		Vars: map[string]string{"address": "$(touch /tmp/owned); h:1"},
		Spec: forestall.ProbeSpec{Command: []string{"/bin/echo", "at ${address}"}, Timeout: forestall.Duration(10 * time.Second)},
	})
	if r.Verdict != probes.Pass || r.Reason != "⟦at $(touch /tmp/owned); h:1⟧" {
		t.Errorf("%+v", r)
	}
}

func TestTimeoutKillsProgramAndChildren(t *testing.T) {
	file := filepath.Join(t.TempDir(), "pid")
	var b []byte
	// On a busy machine, the timeout can end the shell before it has started its child.
	for timeout := 500 * time.Millisecond; len(b) == 0; timeout *= 2 {
		r := Probe(t.Context(), probes.Target{Spec: forestall.ProbeSpec{
			Command: []string{"/bin/sh", "-c", "sleep 600 & echo $! > " + file + "; wait"}, Timeout: forestall.Duration(timeout),
		}})
		if r.Verdict != probes.Fail || r.Reason != "no result within "+timeout.String() || timeout > 30*time.Second {
			t.Fatalf("%+v", r)
		}
		b, _ = os.ReadFile(file)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		t.Fatal(err)
	}
	for syscall.Kill(pid, 0) == nil { // until its new parent has reaped it
		if st, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat"); err != nil || strings.Contains(string(st), ") Z ") {
			break
		}
	}
}

func TestExpectationsCheckPerformanceData(t *testing.T) {
	for _, c := range []struct {
		output, expect string
		verdict        probes.Verdict
	}{
		{"OK|load1=0.5;1;2;0", "perf:load1 < 1", probes.Pass},
		{"OK|load1=0.5;1;2;0", "perf:load1 < 0.5", probes.Fail},
		{"OK|load1=0.5;1;2;0", "perf:load5 < 1", probes.Fail},
		{"OK", "perf:load1 < 1", probes.Fail},
		{"OK|'C: used'=12%;80;90 time=0.020s;;", "perf:C: used < 13", probes.Pass},
		{"OK|'C: used'=12%;80;90 rta=20ms;;", "perf:rta < 30ms", probes.Pass},
		{"OK|a=U b=1\nmore text\nand more|c=3;4", "perf:c == 3", probes.Pass},
		{"OK|used=2GB", "perf:used < 1000", probes.Fail},
		{"OK|used=2GB", "perf:used < 3GB", probes.Pass},
		{"OK|used=2KB;3;4", "perf:used == 2000", probes.Pass},
		{"OK|used=1.5MiB", "perf:used == 1536KiB", probes.Pass},
		{"OK|n=1.5e+06", "perf:n < 1000", probes.Fail},
		{"OK|t=2e-03s", "perf:t == 2ms", probes.Pass},
		{"OK|load=0,9;1;2", "perf:load == 0.9", probes.Pass},
		{"OK|a=U b=1", "perf:a < 1", probes.Fail},
	} {
		r := Probe(t.Context(), probes.Target{Spec: forestall.ProbeSpec{
			Command: []string{"/usr/bin/printf", "%s", c.output}, Expect: []string{c.expect}, Timeout: forestall.Duration(10 * time.Second),
		}})
		if r.Verdict != c.verdict {
			t.Errorf("%q, %s: %+v", c.output, c.expect, r)
		}
	}
}

// TestDebianPluginsWorkUnchanged needs monitoring-plugins-basic, which make deps installs.
func TestDebianPluginsWorkUnchanged(t *testing.T) {
	const dir = "/usr/lib/nagios/plugins/"
	if _, err := os.Stat(dir + "check_tcp"); err != nil {
		need.Missing(t, "needs Debian's monitoring-plugins-basic: %v", err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	for _, c := range []struct {
		command, expect string
		verdict         probes.Verdict
		reason          string
	}{
		{"check_tcp -H ${host} -p ${port}", "perf:time < 10s", probes.Pass, "TCP OK"},
		{"check_tcp -H ${host} -p ${port}", "perf:time < 0s", probes.Fail, "expected < 0s"},
		{"check_tcp -H ${host} -p 1", "took < 1h", probes.Fail, "refused"},
		{"check_disk -w 1 -c 0 -p /", "perf:/ >= 0", probes.Pass, "DISK"},
		{"check_disk -w 100% -c 100% -p /", "perf:/ >= 0", probes.Fail, "DISK CRITICAL"},
		{"check_dummy 1 so-so", "took < 1h", probes.Pass, "warning: ⟦WARNING: so-so⟧"},
		{"check_dummy 3 who-knows", "took < 1h", probes.Inconclusive, "who-knows"},
	} {
		r := Probe(t.Context(), probes.Target{
			Vars: forestall.Variables{"host": "127.0.0.1", "port": port},
			Spec: forestall.ProbeSpec{Command: strings.Fields(dir + c.command), Expect: []string{c.expect}, Timeout: forestall.Duration(20 * time.Second)},
		})
		if r.Verdict != c.verdict || !strings.Contains(r.Reason, c.reason) {
			t.Errorf("%s: %+v, want %s because %s", c.command, r, c.verdict, c.reason)
		}
	}
}

func FuzzParsePluginOutput(f *testing.F) {
	f.Add("DISK OK|/=3MB;4;5;0;6 '/a b'=1%")
	f.Add("OK|'''=1 =2 a==3 b=1e999 c=1.2.3 d=-")
	f.Fuzz(func(t *testing.T, output string) {
		status, metrics := parseOutput(output)
		if strings.ContainsAny(status, "|\n") {
			t.Fatalf("%q", status)
		}
		for label, v := range metrics {
			if _, ok := forestall.Number(v); !ok || label == "" {
				t.Fatalf("%q is %q", label, v)
			}
		}
	})
}
