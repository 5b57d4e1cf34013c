//go:build smoke

package monitoring

import (
	"fmt"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"
)

// TestSeededForecast gives a new cluster a Prometheus with ten days of data. The sessions of an
// application grow by 50 a day, and are at 750 of 1000.
func TestSeededForecast(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1)
	node := s.freeAddress()
	s.start("node-exporter", "prometheus-node-exporter", "--web.listen-address="+node, "--collector.disable-defaults",
		"--collector.filesystem", "--collector.meminfo", "--collector.stat", "--collector.uname", "--collector.filesystem.mount-points-exclude=^/(proc|sys)")
	current := s.await(`node_memory_MemTotal_bytes`, get("http://"+node+"/metrics"))
	application := &exporter{}
	application.fix(sessions + "750")
	target := httptest.NewServer(application)
	s.Cleanup(target.Close)

	var stored strings.Builder
	now := time.Now()
	store := func(series string, days int, value func(age time.Duration) any) {
		for age := time.Duration(days) * 24 * time.Hour; age > 0; age -= 4 * time.Minute {
			fmt.Fprintln(&stored, series, value(age), now.Add(-age).Unix())
		}
	}
	store(fmt.Sprintf(`app_sessions{forestall_node="e1",job="app",instance=%q}`, target.Listener.Addr()), 10, func(age time.Duration) any { return 750 - 50*age.Hours()/24 })
	for _, m := range regexp.MustCompile(`(?m)^(node_filesystem_(?:size_bytes|free_bytes|files|files_free)|node_memory_Mem\w+)(?:\{(.*)\})? (\S+)$`).FindAllStringSubmatch(current, -1) {
		labels := strings.TrimSuffix(fmt.Sprintf(`forestall_node="e1",job="node",instance=%q,%s`, node, m[2]), ",")
		store(m[1]+"{"+labels+"}", 3, func(time.Duration) any { return m[3] })
	}
	s.write("stored.txt", stored.String()+"# EOF\n")
	s.run("promtool tsdb create-blocks-from openmetrics --max-block-duration=1000h stored.txt tsdb")

	s.apply("shop", "observe", fmt.Sprintf(`monitoring:
  prometheus: http://%s
  signals: [{name: sessions, query: 'sum(app_sessions{forestall_node="${node}"})', limit: 1000}]
`, s.prometheus))
	forecast := s.output("forestall forecast --all")
	t.Log(s.await(`Cannot seed the history of .*: query Prometheus at `+s.prometheus, forecast))

	s.write("prometheus.yaml", s.example("scrape_configs:")+fmt.Sprintf(`  - {job_name: app, static_configs: [{targets: [%q]}]}
  - {job_name: node, static_configs: [{targets: [%q], labels: {forestall_node: e1}}]}
global: {scrape_interval: 1s}
`, target.Listener.Addr(), node))
	s.start("prometheus", "prometheus", "--config.file=prometheus.yaml", "--storage.tsdb.path=tsdb", "--web.listen-address="+s.prometheus)
	s.write("alertmanager.yaml", s.example("route:"))
	s.start("alertmanager", "prometheus-alertmanager", "--config.file=alertmanager.yaml", "--storage.path=alerts", "--cluster.listen-address=", "--web.listen-address="+s.alertmanager)

	t.Log(s.await(`shop-1 +e1 +app.sessions +75 % .*\(in 5d\) .* 10d\n`, s.output("forestall forecast")))
	s.await(`"series":"app.sessions"`, s.query(`abs(forestall_forecast_limit_timestamp_seconds{group="shop"} - time() - 5 * 86400) < 43200`))
	s.checkDashboard(true)
	for _, node := range []string{"e1", "w1"} { // w1 runs on the same machine, which it finds by its host name
		s.await(`seeded from Prometheus: .*host.disk.used since .*host.inodes.used since .*host.memory.used since`, s.output("forestall node describe "+node))
		s.await(`\(host\) +`+node+` .* 3d\n`, forecast)
	}
	if testing.Short() {
		return
	}
	time.Sleep(4 * time.Minute) // the condition must hold for five minutes
	t.Log(s.await(`app sessions of shop-1 is \d+ % likely to reach its limit, around \d{4}-.*"alertname":"LimitForecast"`, s.alerts()))
	application.fix(sessions + "100")
	s.await(`RESOURCE`, s.output("forestall forecast shop"), "shop-1 on e1: app sessions")
	time.Sleep(time.Minute) // the condition must be absent for two minutes
	s.await(`^\[`, s.alerts(), "app.sessions of shop-1 will")
}
