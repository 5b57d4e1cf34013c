package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/testkit/need"
)

func writeFiles(t *testing.T, files map[string]string) {
	t.Helper()
	for name, text := range files {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// hourly joins the text for each hour of ten days, in which usage grows from 60 to 80.
func hourly(separator string, row func(at time.Time, used float64) string) string {
	var rows []string
	for hour := range 241 {
		rows = append(rows, row(time.Date(2026, 3, 1, hour, 0, 0, 0, time.UTC), 60+float64(hour)/12))
	}
	return strings.Join(rows, separator)
}

func expectOutput(t *testing.T, line string, code int, pattern string) {
	t.Helper()
	r := runCLI(t.Context(), nil, "", "", false, strings.Fields(line)...)
	if r.code != code || !regexp.MustCompile("(?s)"+pattern).MatchString(r.out+r.err) {
		t.Errorf("%s: exit %d, want %d and a match for %s:\n%s%s", line, r.code, code, pattern, r.out, r.err)
	}
}

func TestForecastAndBacktestReadCommonExports(t *testing.T) {
	t.Chdir(t.TempDir())
	csv := func(header, layout string, values func(used float64) []any) string {
		return header + "\n" + hourly("\n", func(at time.Time, used float64) string {
			return at.Format(time.DateTime) + "," + fmt.Sprintf(layout, values(used)...)
		})
	}
	writeFiles(t, map[string]string{
		"percent.csv": csv("time,disk", "%f", func(used float64) []any { return []any{used} }),
		"grafana.csv": csv("sep=,\n\"Time\",\"web\"", "%.2f%%", func(used float64) []any { return []any{used} }),
		"free.csv":    csv("time,disk_free", "%f GiB", func(used float64) []any { return []any{100 - used} }),
		"hosts.csv":   csv("time,web,db", "%f,500", func(used float64) []any { return []any{10 * used} }),
		"query.json": `{"status":"success","data":{"resultType":"matrix","result":[{"metric":{"__name__":"node_filesystem_avail_bytes","instance":"a","mountpoint":"/"},"values":[` +
			hourly(",", func(at time.Time, used float64) string { return fmt.Sprintf(`[%d,"%f"]`, at.Unix(), 1e9*(100-used)) }) + "]}]}}",
	})
	for _, input := range []string{"percent.csv", "grafana.csv", "free.csv", "free.csv --limit disk_free=0", "free.csv --limit disk_free=100GiB", "hosts.csv --limit *=1000", "query.json"} {
		expectOutput(t, "forecast --data "+input, 0, `around 2026-03-(19|2[0-3]) \(in (8|9|1[012])d\).*1 running out`)
		expectOutput(t, "backtest --timeline --out scores --data "+input, 0, ` alert `)
	}
	expectOutput(t, "forecast --data hosts.csv", 1, `^Nothing was forecast.*Not forecast \(2 series\).*--limit.*web on hosts.*db on hosts`)
	expectOutput(t, "forecast --data hosts.csv --limit db=1000 -o json", 0, `"forecasts": \[\],\s*"models": \[\],\s*"not_forecast": \[.*"series": "web"`)
	expectOutput(t, "backtest --timeline --out scores --data hosts.csv", 0, `us\n\nNothing was forecast against a limit.*web on hosts`)
	expectOutput(t, "backtest --timeline --out scores --data hosts.csv --limit db=1000", 0, `No alert, standby or move for the 1 metric with a forecast.*Not forecast.*web on hosts`)
	expectOutput(t, "forecast --data hosts.csv --limit disk=1", 1, `no metric matches "disk"`)
	expectOutput(t, "forecast shop --data hosts.csv", 2, `a group requires a cluster`)
	expectOutput(t, "forecast --limit a=1", 2, `--limit requires --from or --data`)
}

func TestForecastDoesNotMisreadSavedQueries(t *testing.T) {
	t.Chdir(t.TempDir())
	series := func(name string, value func(used float64) float64) string {
		return fmt.Sprintf(`[{"metric":{"__name__":%q,"instance":"a"},"values":[%s]}]`, name,
			hourly(",", func(at time.Time, used float64) string { return fmt.Sprintf(`[%d,"%f"]`, at.Unix(), value(used)) }))
	}
	rising, falling, hundred := func(v float64) float64 { return v }, func(v float64) float64 { return 100 - v }, func(float64) float64 { return 100 }
	writeFiles(t, map[string]string{
		"gauge.json":   series("pg_stat_activity_count", rising),
		"counter.json": series("requests_total", func(v float64) float64 { return v * 12 * 3600 * 30 }),
		"size.json":    series("disk_used", rising) + series("disk_total", hundred),
		"unnamed.json": series("", falling),
		"unsized.json": series("node_filesystem_avail_bytes", func(v float64) float64 { return falling(v) * (1 << 30) }),
		"full.json":    series("a_percent", rising) + series("b_percent", hundred),
	})
	for input, want := range map[string]string{
		"gauge.json --limit pg_stat_activity_count=100": ` 80 % .*1 running out.*assumed to be a gauge`,
		"counter.json --limit requests_total=100":       ` 30 % .*assumed to be a counter`,
		"size.json --limit disk_used=disk_total":        ` 80 % .*1 running out`,
		"unnamed.json":                                  `^Warning: .* toward zero.*unnamed on a \(zero around 2026-03-2`,
		"unsized.json":                                  `disk.used +20 ?GiB free `,
		"full.json":                                     `b_percent [^\n]*  full .*a_percent.*1 full, 1 running out`,
	} {
		expectOutput(t, "forecast --data "+input, 0, want)
	}
}

func TestForecastPageIsSelfContainedAndEscapesNames(t *testing.T) {
	t.Chdir(t.TempDir())
	writeFiles(t, map[string]string{"a.csv": "time,<script>%,<img src=x>\n" + hourly("\n", func(at time.Time, used float64) string { return fmt.Sprintf("%d,%f,500", at.Unix(), used) })})
	expectOutput(t, "forecast --data a.csv --html a.html", 0, "charts: a.html")
	page, err := os.ReadFile("a.html")
	if err != nil {
		t.Fatal(err)
	}
	if found := regexp.MustCompile(`<script|<img|<link|url\(|NaN|ZgotmplZ`).Find(page); found != nil {
		t.Errorf("the page contains %s", found)
	}
	for _, want := range []string{`<h2>&lt;script&gt;% on a</h2>`, `<li>&lt;img src=x&gt; on a</li>`, `reaches the limit 2026-03-`, `<path class="interval" d="M`} {
		if !strings.Contains(string(page), want) {
			t.Errorf("the page lacks %s", want)
		}
	}
}

// startPrometheus serves four days of the series, whose values depend on their age in days.
func startPrometheus(t *testing.T, series map[string]func(age float64) float64) (url, dir string) {
	t.Helper()
	if _, err := exec.LookPath("promtool"); err != nil {
		need.Missing(t, "promtool is missing: make deps")
	}
	var text strings.Builder
	now := time.Now().Unix()
	for name, value := range series {
		for age := int64(4 * 86400); age >= 0; age -= 240 { // less than Prometheus looks back
			if v := value(float64(age) / 86400); !math.IsNaN(v) {
				fmt.Fprintf(&text, "%s %f %d\n", name, v, now-age)
			}
		}
	}
	dir = t.TempDir()
	writeFiles(t, map[string]string{filepath.Join(dir, "metrics"): text.String() + "# EOF\n"})
	promtool := exec.Command("promtool", "tsdb", "create-blocks-from", "openmetrics", "--max-block-duration=1000h", "metrics", "tsdb")
	promtool.Dir = dir
	if out, err := promtool.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	addresses, err := local.Ports(1)
	if err != nil {
		t.Fatal(err)
	}
	p := &local.Process{Name: "prometheus", Dir: dir, Log: filepath.Join(dir, "log"), Args: []string{
		"prometheus", "--config.file=/dev/null", "--storage.tsdb.path=tsdb", "--web.listen-address=" + addresses[0],
	}}
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Kill() })
	url = "http://" + addresses[0]
	if err := local.Until(t.Context(), time.Minute, "Prometheus", func(context.Context) (bool, error) {
		r, err := http.Get(url + "/-/ready")
		return err == nil && r.Body.Close() == nil && r.StatusCode == http.StatusOK, nil
	}); err != nil {
		t.Fatal(err)
	}
	return url, filepath.Join(dir, "tsdb")
}

func TestForecastFromPrometheus(t *testing.T) {
	series := map[string]func(float64) float64{}
	disk := func(host, labels string, from, until float64, size, used func(age float64) float64) {
		for metric, value := range map[string]func(float64) float64{
			"size": size, "free": func(age float64) float64 { return size(age) - used(age) }, "avail": func(age float64) float64 { return size(age) - used(age) - 50 },
		} {
			series[fmt.Sprintf(`node_filesystem_%s_bytes{instance=%q,job="node",%s}`, metric, host, labels)] = func(age float64) float64 {
				if age > from || age < until {
					return math.NaN()
				}
				return value(age)
			}
		}
	}
	const data = `device="/dev/sdb",fstype="ext4",mountpoint="/data"`
	size := func(float64) float64 { return 1050 }
	growing := func(age float64) float64 { return 900 - 50*age } // full in two days
	disk("plain", data, 4, 0, size, growing)
	disk("plain", `device="/dev/sdb",fstype="ext4",mountpoint="/data/bound"`, 4, 0, size, growing)
	disk("plain", `device="none",fstype="ramfs",mountpoint="/run"`, 0.1, 0, size, growing)
	disk("resized", data, 4, 0, func(age float64) float64 { return 1050 - 100*math.Floor(age/3) }, growing)
	disk("renamed", data, 4, 0.02, size, growing)
	disk("renamed", `device="/dev/sdc",fstype="ext4",mountpoint="/data"`, 0.02, 0, size, growing)
	disk("gone", data, 4, 2, size, growing)
	series[`node_memory_MemTotal_bytes{instance="peak",job="node"}`] = size
	series[`node_memory_MemAvailable_bytes{instance="peak",job="node"}`] = func(age float64) float64 {
		if age == 3 { // a single sample
			return 50
		}
		return 800
	}
	url, dir := startPrometheus(t, series)

	r := runCLI(t.Context(), nil, "", "", false, "forecast", "--from", url, "--last", "5d", "--all", "-o", "json")
	var got struct {
		Forecasts []struct {
			Node, Resource, Series, Status string
			Limit                          float64
			Expected                       time.Time
			Chart                          struct{ Highs []float64 }
		}
		NotForecast []struct{ Node, Series string } `json:"not_forecast"`
	}
	if err := json.Unmarshal([]byte(r.out), &got); err != nil || len(got.Forecasts) != 4 {
		t.Fatalf("%v: %+v", err, r)
	}
	for _, f := range got.Forecasts[:3] {
		if days := time.Until(f.Expected).Hours() / 24; f.Series != "disk.used" || f.Resource != "/data" || f.Limit != 1000 || f.Status != "running_out" || days < 1.6 || days > 2.6 {
			t.Errorf("full in %.1f days, want 2: %+v", days, f)
		}
	}
	if f := got.Forecasts[3]; f.Series != "memory.used" || f.Status != "steady" || !strings.Contains(fmt.Sprint(f.Chart.Highs), " 1000 ") {
		t.Errorf("want a steady series with one peak: %+v", f)
	}
	if got, want := fmt.Sprint(got.NotForecast), "[{gone disk.used /data} {plain disk.used /run} {plain disk.used /data/bound}]"; got != want {
		t.Errorf("not forecast: %s, want %s", got, want)
	}
	expectOutput(t, `forecast --last 5d --match {instance="resized"} --from `+url, 0, `Forecast 1 series of 1 node .*1 running out`)
	expectOutput(t, `forecast --last 5d --match {instance="none"} --from `+url, 1, `has no matching series`)
	expectOutput(t, "forecast --last 5d --from "+dir, 0, `3 running out, 0 nearly full, 1 steady`)
	expectOutput(t, "backtest --last 5d --step 30m --horizon 1h --timeline --from "+url+" --out "+t.TempDir(), 0, `\nplain [^\n]* alert .*\nresized [^\n]* alert `)
}
