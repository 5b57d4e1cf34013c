package evidence

import (
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/probes"
)

var noon = time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)

const mib = 1 << 20

func spec() forestall.GroupSpec {
	return forestall.GroupSpec{ID: "shop", Kind: forestall.Service, Driver: "process", Policy: forestall.Policy{Horizon: forestall.Duration(15 * time.Second)}}.WithDefaults()
}

// feed observes n seconds of samples and returns the last second's evidence, by signal.
func feed(p *Pipeline, id forestall.ResourceID, from, n int, samples func(t int) []collect.Sample) map[string]forestall.Evidence {
	out := map[string]forestall.Evidence{}
	for t := from; t < from+n; t++ {
		clear(out)
		for _, e := range p.Observe(collect.Batch{Resource: id, At: noon.Add(time.Duration(t) * time.Second), Samples: samples(t)}, spec()) {
			out[e.Signal] = e
		}
	}
	return out
}

func memory(v float64) collect.Sample {
	return collect.Sample{Series: "memory.data", Value: v, Limit: 128 * mib, Unit: "bytes", Role: collect.RoleUsage}
}

func requests(v float64) collect.Sample {
	return collect.Sample{Series: "app.requests", Value: v, Unit: "per_second", Role: collect.RoleRequests}
}

func latency(v float64) collect.Sample {
	return collect.Sample{Series: "app.p99", Value: v, Unit: "seconds", Role: collect.RoleLatency}
}

func TestLeakReasonHasNumbersAndUnits(t *testing.T) {
	p := New(Config{Node: "east-1"})
	got := feed(p, "shop-1", 0, 45, func(t int) []collect.Sample {
		return []collect.Sample{memory((30 + 3*math.Max(0, float64(t-15))) * mib)}
	})
	e := got["memory.data.forecast"]
	want := "memory data 117 MiB of 128 MiB, +3 MiB/s for 28 s: at this rate, limit in about 4 s"
	if e.Reason != want {
		t.Errorf("reason %q, want %q", e.Reason, want)
	}
	if e.Value < 0.8 || e.Cause != forestall.CauseHost || e.ToLimit == nil || e.Measure != 117*mib || e.Limit != 128*mib || e.Unit != "bytes" {
		t.Errorf("evidence %+v", e)
	}
	if e.Resource != "shop-1" || e.Vantage != "east-1" || e.TTL.D() != 5*time.Second || !e.At.Equal(noon.Add(44*time.Second)) {
		t.Errorf("labels %+v", e)
	}
	if l := got["memory.data.level"]; l.Value == 0 || !strings.Contains(l.Reason, "usually 30 MiB") {
		t.Errorf("level %+v", l)
	}
}

func TestLoadDrivenLatencyHasWorkloadCause(t *testing.T) {
	for _, c := range []struct {
		name string
		load func(t int) float64
		want forestall.CauseClass
	}{
		{"twice the load", func(t int) float64 { return map[bool]float64{false: 200, true: 400}[t >= 20] }, forestall.CauseWorkload},
		{"the same load", func(int) float64 { return 200 }, forestall.CauseHost},
		{"twice the load, but long after latency began to rise", func(t int) float64 { return map[bool]float64{false: 200, true: 400}[t >= 36] }, forestall.CauseHost},
	} {
		r := rand.New(rand.NewPCG(1, 1))
		got := feed(New(Config{}), "shop-1", 0, 42, func(t int) []collect.Sample {
			return []collect.Sample{requests(c.load(t) + 5*r.NormFloat64()), latency(0.03 + 0.04*math.Max(0, float64(t-21)) + 0.002*r.NormFloat64())}
		})
		for _, s := range []string{"app.p99.forecast", "latency.level"} {
			if e := got[s]; e.Value < 0.5 || e.Cause != c.want {
				t.Errorf("%s: %s is %.2f, cause %q, want %q: %s", c.name, s, e.Value, e.Cause, c.want, e.Reason)
			}
		}
	}
}

func TestMemoryGrowthBeyondLoadHasHostCause(t *testing.T) {
	for _, c := range []struct {
		slope float64
		want  forestall.CauseClass
	}{{1, forestall.CauseWorkload}, {4, forestall.CauseHost}} {
		got := feed(New(Config{}), "shop-1", 0, 40, func(t int) []collect.Sample {
			load := 200.0
			if t >= 20 {
				load = 400
			}
			return []collect.Sample{requests(load), memory((40 + c.slope*math.Max(0, float64(t-20))) * mib)}
		})
		if e := got["memory.data.level"]; e.Value == 0 || e.Cause != c.want {
			t.Errorf("+%v MiB/s: cause %q, want %q: %+v", c.slope, e.Cause, c.want, e)
		}
	}
}

func TestErrorsStallsLogsAndEventsYieldEvidence(t *testing.T) {
	bad := func(t int) bool { return t >= 30 }
	pick := func(b bool, yes, no float64) float64 {
		if b {
			return yes
		}
		return no
	}
	samples := func(t int) []collect.Sample {
		j := 0.001 * float64(t%3)
		return []collect.Sample{
			requests(200),
			{Series: "app.errors", Value: pick(bad(t), 40, 0), Role: collect.RoleErrors},
			{Series: "stall.memory", Value: pick(bad(t), 0.8, 0.02) + j, Unit: "ratio", Role: collect.RoleStall},
			{Series: "log.errors", Value: pick(bad(t), 20, 0), Unit: "per_second", Role: collect.RoleLog},
			{Series: "kernel.oom", Value: pick(t == 40, 2, 0), Unit: "count", Role: collect.RoleEvent},
			{Series: "path.west-1", Value: pick(bad(t), 0.2, 0.01) + j, Unit: "seconds", Role: collect.RolePath},
		}
	}
	p := New(Config{})
	for s, e := range feed(p, "r", 0, 30, samples) {
		if e.Value != 0 {
			t.Errorf("while healthy, %s is %v: %s", s, e.Value, e.Reason)
		}
	}
	got := feed(p, "r", 30, 11, samples)
	for _, s := range []string{"errors.rate", "stall.level", "log.errors", "kernel.oom.level", "path.west-1.level"} {
		if e := got[s]; e.Value < 0.3 || e.Reason == "" {
			t.Errorf("%s is %.2f: %q", s, e.Value, e.Reason)
		}
	}
	if c := got["path.west-1.level"].Cause; c != forestall.CausePath {
		t.Errorf("a slow path has cause %q", c)
	}
	if e, ok := feed(p, "r", 41, 1, samples)["kernel.oom.level"]; !ok || e.Value != 0 {
		t.Errorf("the end of the events was not reported: %+v %v", e, ok)
	}
	if e, ok := feed(p, "r", 42, 1, samples)["kernel.oom.level"]; ok {
		t.Errorf("the end of the events was reported again: %+v", e)
	}
}

func TestHostEvidenceIsIncludedForEachResource(t *testing.T) {
	p := New(Config{})
	disk := func(t int) []collect.Sample {
		return []collect.Sample{{Series: "host.disk.used", Value: 20 + 2*float64(t), Limit: 100, Unit: "bytes", Role: collect.RoleUsage}}
	}
	lastReported := map[forestall.ResourceID]int{"a": -1, "b": -1}
	for i := range 36 {
		at := noon.Add(time.Duration(i) * time.Second)
		if out := p.Observe(collect.Batch{At: at, Samples: disk(i)}, spec()); out != nil {
			t.Fatalf("a host batch returned %+v", out)
		}
		for _, id := range []forestall.ResourceID{"a", "b"} {
			var found *forestall.Evidence
			for _, e := range p.Observe(collect.Batch{Resource: id, At: at.Add(time.Millisecond), Samples: []collect.Sample{memory(40 * mib)}}, spec()) {
				if e.Signal == "host.disk.used.forecast" && e.Resource == id {
					found, lastReported[id] = &e, i
				}
			}
			if i-lastReported[id] > 1 || i == 35 && (found == nil || found.Value < 0.8) {
				t.Fatalf("%s at %d s: %+v", id, i, found)
			}
		}
	}
	for _, e := range p.Observe(collect.Batch{Resource: "a", At: noon.Add(time.Minute), Samples: []collect.Sample{memory(40 * mib)}}, spec()) {
		if strings.HasPrefix(e.Signal, "host.") {
			t.Errorf("host evidence from 25 s ago was included: %+v", e)
		}
	}
}

// A series far from its limit is reported every other second for all resources. Once the limit
// is within the horizon of any of them, it is reported every second.
func TestSeriesFarFromLimitIsReportedEveryOtherSecond(t *testing.T) {
	p := New(Config{})
	patient := spec()
	patient.Policy.Horizon = forestall.Duration(time.Hour)
	reports := map[forestall.ResourceID]int{}
	for i := range 60 {
		at := noon.Add(time.Duration(i) * time.Second)
		p.Observe(collect.Batch{At: at, Samples: []collect.Sample{{Series: "host.disk.used", Value: 20 + float64(max(0, i-30))/10, Limit: 100, Role: collect.RoleUsage}}}, spec())
		for id, s := range map[forestall.ResourceID]forestall.GroupSpec{"hasty": spec(), "patient": patient} {
			for range p.Observe(collect.Batch{Resource: id, At: at}, s) {
				reports[id]++
			}
		}
		if i == 29 && (reports["hasty"] > 16 || reports["patient"] != reports["hasty"]) {
			t.Errorf("reports for a steady disk: %v", reports)
		}
	}
	if reports["hasty"] < 40 || reports["hasty"] != reports["patient"] {
		t.Errorf("reports for a disk that fills within the hour: %v", reports)
	}
}

func TestProbeResultsYieldFailureAndLatencyEvidence(t *testing.T) {
	p := New(Config{Node: "west-1"})
	ps := forestall.ProbeSpec{Name: "work", Type: "http"}
	if out := p.ObserveProbe("r", ps, probes.Result{Verdict: probes.Inconclusive}, noon, spec()); len(out) != 1 ||
		out[0].Signal != "probe.work"+forestall.InconclusiveSuffix || out[0].Value != 0 || out[0].Failure != forestall.ProbeInconclusive {
		t.Errorf("an inconclusive probe yields %+v", out)
	}
	out := p.ObserveProbe("r", ps, probes.Result{Verdict: probes.Fail, Failure: forestall.ProbeNoResponse, Took: time.Second, Reason: "no answer in 1s"}, noon, spec())
	if len(out) != 1 || out[0].Signal != "probe.work" || out[0].Value != 1 || out[0].Reason != "no answer in 1s" || out[0].Vantage != "west-1" || out[0].Hard || out[0].Failure != forestall.ProbeNoResponse {
		t.Errorf("a failed probe yields %+v", out)
	}
	for i := range 40 { // slower by 20 ms each second
		out = p.ObserveProbe("r", ps, probes.Result{Verdict: probes.Pass, Took: time.Duration(20+20*i) * time.Millisecond}, noon.Add(time.Duration(i+1)*time.Second), spec())
	}
	if len(out) != 2 || out[0].Value != 0 || out[1].Signal != "probe.work.forecast" || out[1].Value < 0.8 || out[1].Limit != 1 {
		t.Errorf("a probe that approaches caller_timeout yields %+v", out)
	}
}

func TestSlowProbesAfterRestartAreNotForecastAsFailure(t *testing.T) {
	p := New(Config{Node: "west-1"})
	ps := forestall.ProbeSpec{Name: "work", Type: "postgres"}
	second := 0
	passes := func(took time.Duration) (worst forestall.Evidence) {
		second++
		for _, e := range p.ObserveProbe("r", ps, probes.Result{Verdict: probes.Pass, Took: took}, noon.Add(time.Duration(second)*time.Second), spec()) {
			if e.Value >= worst.Value {
				worst = e
			}
		}
		return worst
	}
	for range 60 {
		passes(5 * time.Millisecond)
	}
	second++
	p.ObserveProbe("r", ps, probes.Result{Verdict: probes.Fail, Took: time.Millisecond, Reason: "refused"}, noon.Add(time.Duration(second)*time.Second), spec())
	for _, ms := range []time.Duration{500, 700, 600, 300, 40} { // caches are cold
		if e := passes(ms * time.Millisecond); e.Value > 0.4 {
			t.Errorf("%d s: %s is %.2f: %s", second, e.Signal, e.Value, e.Reason)
		}
	}
}

func TestForgetResetsDetectors(t *testing.T) {
	p := New(Config{})
	leak := func(t int) []collect.Sample { return []collect.Sample{memory((30 + 2*float64(t)) * mib)} }
	if e := feed(p, "r", 0, 45, leak)["memory.data.forecast"]; e.Value < 0.8 {
		t.Fatalf("the leak is at %v", e.Value)
	}
	p.Forget("r")
	if e := feed(p, "r", 45, 1, leak)["memory.data.forecast"]; e.Value != 0 {
		t.Errorf("after Forget it is at %v", e.Value)
	}
}

func TestSeriesAreBounded(t *testing.T) {
	p := New(Config{})
	feed(p, "r", 0, 1, func(int) []collect.Sample {
		var out []collect.Sample
		for i := range MaxSeries + 10 {
			out = append(out, collect.Sample{Series: "s" + strings.Repeat("x", i), Value: 1})
		}
		return out
	})
	if n := p.Refused(); n != 10 {
		t.Errorf("%d refused, want 10", n)
	}
	feed(p, "r", 1000, 1, func(int) []collect.Sample { return []collect.Sample{{Series: "new", Value: 1}} })
	if n := len(p.resources["r"].series); n != 1 {
		t.Errorf("%d series are remembered after a quarter of an hour of silence", n)
	}
}

func TestArbitrarySamplesYieldValidEvidence(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := New(Config{Node: "n"})
		at := noon
		value := rapid.OneOf(rapid.Float64Range(-10, 1000), rapid.SampledFrom([]float64{0, math.NaN(), math.Inf(1), math.Inf(-1), 1e308, -1e308}))
		roles := []collect.Role{"", collect.RoleRequests, collect.RoleErrors, collect.RoleLatency, collect.RoleUsage, collect.RoleStall, collect.RoleLog, collect.RolePath, collect.RoleEvent}
		for range rapid.IntRange(1, 15).Draw(t, "n") {
			at = at.Add(time.Duration(rapid.Int64Range(-int64(2*time.Minute), int64(time.Minute)).Draw(t, "dt")))
			b := collect.Batch{At: at, Resource: rapid.SampledFrom([]forestall.ResourceID{"", "r"}).Draw(t, "resource")}
			for i, role := range roles {
				b.Samples = append(b.Samples, collect.Sample{Series: string(rune('a' + i)), Value: value.Draw(t, "v"), Limit: value.Draw(t, "limit"), Role: role})
			}
			for _, e := range p.Observe(b, spec()) {
				if !(e.Value >= 0 && e.Value <= 1) || !finite(e.Measure) || !finite(e.Limit) || e.Signal == "" || e.Cause == "" || e.TTL <= 0 {
					t.Fatalf("evidence %+v", e)
				}
			}
		}
	})
}

func BenchmarkObserve(b *testing.B) {
	r := rand.New(rand.NewPCG(1, 1))
	p := New(Config{})
	const n = 40
	samples := make([]collect.Sample, n)
	for i := range samples {
		samples[i] = collect.Sample{Series: "s" + string(rune('a'+i)), Unit: "bytes"}
		if i < 10 {
			samples[i].Role, samples[i].Limit = collect.RoleUsage, 100
		}
	}
	samples[10], samples[11] = requests(200), latency(0.03)
	s := spec()
	b.ReportAllocs()
	for i := range b.N {
		for j := range samples {
			samples[j].Value = 30 + r.NormFloat64()
		}
		p.Observe(collect.Batch{Resource: "r", At: noon.Add(time.Duration(i) * time.Second), Samples: samples}, s)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N)/n, "ns/sample")
}

func TestProbeValueWithLimitIsForecast(t *testing.T) {
	p := New(Config{Node: "n"})
	s := spec()
	s.Policy.Horizon = forestall.Duration(10 * time.Minute)
	ps := forestall.ProbeSpec{Name: "jobs", Type: "mysql"}
	var latestForecast forestall.Evidence
	probe := func(second int, value float64) forestall.Evidence {
		at := noon.Add(time.Duration(second) * time.Second)
		out := p.ObserveProbe("r", ps, probes.Result{Verdict: probes.Pass, Took: time.Millisecond, Limits: []probes.Limit{{Subject: "result", Value: value, Limit: 1000}}}, at, s)
		for _, e := range out {
			if e.Signal == "probe.jobs.result.forecast" {
				latestForecast = e
			}
		}
		if at.Sub(latestForecast.At) > time.Second {
			t.Fatalf("no forecast for the probe's value: %+v", out)
		}
		return latestForecast
	}
	for second := range 120 {
		if e := probe(second, 100); e.Value > 0.1 {
			t.Fatalf("level at 100 of 1000: %+v", e)
		}
	}
	var e forestall.Evidence
	for second := range 120 {
		e = probe(120+second, 100+float64(5*second))
	}
	if e.Value < 0.5 || e.ToLimit == nil || e.ToLimit.Median.D() > 3*time.Minute {
		t.Errorf("5 more each second, 300 left: %+v", e)
	}
}

func TestCertificateExpiryIsForecastWithWorkloadCause(t *testing.T) {
	s := spec()
	s.Policy.Horizon = forestall.Duration(time.Hour)
	for left, want := range map[time.Duration]float64{30 * 24 * time.Hour: 0, time.Hour + 1: 0, time.Hour: 1, -time.Hour: 1} {
		out := New(Config{Node: "n"}).ObserveProbe("r", forestall.ProbeSpec{Name: "tls"}, probes.Result{Verdict: probes.Pass, Ends: noon.Add(left)}, noon, s)
		e := out[len(out)-1]
		if e.Signal != "probe.tls.certificate.forecast" || e.Value != want || e.Cause != forestall.CauseWorkload || e.ToLimit == nil || e.ToLimit.Median.D() != max(left, 0) {
			t.Errorf("%v left: %+v", left, e)
		}
	}
}

func TestSNMPResponseTimeIsNotForecast(t *testing.T) {
	p := New(Config{Node: "west-1"})
	for i := range 40 {
		slower := probes.Result{Verdict: probes.Pass, Took: time.Duration(20+20*i) * time.Millisecond}
		for _, e := range p.ObserveProbe("r", forestall.ProbeSpec{Name: "work", Type: "snmp"}, slower, noon.Add(time.Duration(i)*time.Second), spec()) {
			if e.Value > 0 {
				t.Fatalf("after %s: %+v", slower.Took, e)
			}
		}
	}
}
