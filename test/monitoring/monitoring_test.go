//go:build smoke

package monitoring

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetricgrpc"
	"go.opentelemetry.io/otel/metric"
	sdk "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/resource"
)

// exporter is a Prometheus target whose content the test sets.
type exporter struct{ content atomic.Value }

func (e *exporter) set(content func() string) { e.content.Store(content) }
func (e *exporter) fix(content string)        { e.set(func() string { return content }) }

func (e *exporter) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	fmt.Fprintln(w, e.content.Load().(func() string)())
}

const sessions = `app_sessions{forestall_node="e1"} `

func (s *site) startMonitoring(scrapeInterval string, content string) *exporter {
	e := &exporter{}
	e.fix(content)
	target := httptest.NewServer(e)
	s.Cleanup(target.Close)
	s.write("rules.yaml", `groups: [{name: test, rules: [{alert: RAIDDegraded, expr: raid_degraded > 0, labels: {severity: critical}, annotations: {summary: md0 lost a disk}}]}]`)
	s.write("prometheus.yaml", s.example("scrape_configs:")+fmt.Sprintf(`  - {job_name: app, scrape_interval: %s, static_configs: [{targets: [%q]}]}
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [rules.yaml]
alerting: {alertmanagers: [{static_configs: [{targets: [%q]}]}]}
`, scrapeInterval, target.Listener.Addr(), s.alertmanager))
	s.write("alertmanager.yaml", s.example("route:"))
	s.start("prometheus", "prometheus", "--config.file=prometheus.yaml", "--storage.tsdb.path=tsdb", "--rules.alert.resend-delay=10s", "--web.listen-address="+s.prometheus)
	s.start("alertmanager", "prometheus-alertmanager", "--config.file=alertmanager.yaml", "--storage.path=alerts", "--cluster.listen-address=", "--web.listen-address="+s.alertmanager)
	return e
}

// apply starts a group on e1, with a standby on w1.
func (s *site) apply(id, switchover, sections string) {
	s.write("group.yaml", fmt.Sprintf(`schema: forestall.group/v1
id: %s
kind: service
driver: process
writer_policy: multi
home: east
caller_timeout: 10s
process: {command: [%s/shop, serve, --listen, "${address}", --data, "${data}"]}
metrics: {path: /metrics, requests: shop_requests_total}
standbys: [{when: {always: true}, environment: west}]
policy: {autonomy: auto, autonomy_for: {switchover: %s}, drill_age: 0s, canary: {soak: 1s}, ramp: {soak: 1s}}
%s`, id, s.dir, switchover, sections))
	s.run("forestall group apply -f group.yaml")
	s.await(`protection +protected`, s.output("forestall group describe "+id))
}

func (s *site) alerts() source { return get("http://" + s.alertmanager + "/api/v2/alerts") }

func TestMonitoringGuideExamples(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1)
	// Prometheus returns a sample for five minutes, with the time of the query.
	exporter := s.startMonitoring("1s", fmt.Sprint(sessions, "1000 ", time.Now().Add(-100*time.Second).UnixMilli()))
	listen := s.freeAddress()
	route := fmt.Sprintf("listen: {address: %q, protocol: http, nodes: [w1]}\n", listen)
	s.apply("shop", "recommend", route+strings.Replace(s.example("monitoring:"), "limit: 500", "limit: 500, max_age: 5s", 1))
	s.start("clients", s.dir+"/shop", "load", "--target", listen, "--rate", "5")
	// Strip the reason and the evidence table from the output, because they also show past
	// evidence.
	instance := s.output("forestall resource describe shop-1 | sed '/^reason/d; /^evidence/,/^$/d'")

	t.Log("service discovery")
	s.await(`"1"`, s.query(`up{job="forestall", forestall_server="s1"}`))
	s.await(`"2"`, s.query(`sum(up{job="workloads", forestall_group="shop"})`))
	const curl = `curl -sS --cacert forestall-ca.crt -H "Authorization: Bearer $(cat forestall.token)" https://`
	s.await(`"forestall_node":"e1"},"targets":\["localhost:9100"\]`, s.output(curl+s.api+"/v1/prometheus/nodes?port=9100"))
	s.await(`use servers, agents, workloads or nodes`, s.output(curl+s.api+"/v1/prometheus/other"))

	t.Log("agent metrics")
	s.await(`"2"`, s.query(`sum(up{job="forestall-agents"})`))
	s.await(`"forestall_environment":"west"`, s.query(`forestall_collect_scrapes_total{instance="w1"} > 0`))
	s.await(`status 403`, s.output(`curl -sS -w 'status %{http_code}' --cacert forestall-ca.crt https://`+s.api+"/metrics/agents/e1"))
	s.run("forestall token create-api limited --group shop > limited.token")
	s.await(`status 403`, s.output(strings.Replace(curl, "forestall.token", "limited.token", 1)+s.api+`/metrics/agents/e1 -w 'status %{http_code}'`))
	s.await(`does not exist`, s.output(curl+s.api+"/metrics/agents/e9"))

	t.Log("stale data and another sender's alert do not count")
	s.await(`"1000"`, s.query(`sum(app_sessions)`))
	s.await(`older than max_age`, instance, "at its limit")
	s.await(`not from api.prometheus`, s.output(curl+s.api+`/v1/alertmanager -d '{"alerts": [{"status": "firing", "labels": {"alertname": "RAIDDegraded", "severity": "critical", "node": "e1"}}]}'`))

	t.Log("current data counts")
	exporter.fix(sessions + "1000\n" + `raid_degraded{node="e1"} 1`)
	s.await(`sessions.*at its limit`, instance)
	t.Log(s.await(`alert RAIDDegraded is firing: "md0 lost a disk"`, instance))
	s.await(`set otlp in its agent's configuration`, s.output("forestall resource describe shop-2"), "RAIDDegraded", "at its limit")
	s.await(`"alertname":"Recommendation","forestall_cluster":"prod","group":"shop"`, s.alerts())
	s.checkDashboard(false)

	t.Log("a resolved alert and a removed series stop counting")
	exporter.fix("")
	s.await(`no current series`, instance, "RAIDDegraded", "at its limit")
	s.await(`^\[`, s.alerts(), "Recommendation")

	t.Log("OTLP")
	otlp, err := otlpmetricgrpc.New(t.Context(), otlpmetricgrpc.WithEndpointURL("http://"+s.otlp))
	s.check(err)
	provider := sdk.NewMeterProvider(sdk.WithReader(sdk.NewPeriodicReader(otlp, sdk.WithInterval(time.Second))),
		sdk.WithResource(resource.NewSchemaless(attribute.String("service.name", "shop"))))
	depth, err := provider.Meter("test").Int64UpDownCounter("app.queue.depth")
	s.check(err)
	depth.Add(t.Context(), 500, metric.WithAttributes(attribute.String("queue", "orders")))
	s.await(`queue.*at its limit`, instance)
	s.check(provider.Shutdown(t.Context()))
	s.processes["prometheus"].Kill()
	s.await(`query Prometheus at `+s.prometheus, instance, "at its limit")
}

// checkDashboard requires data from the dashboard's forecast queries, or else from all its other
// queries.
func (s *site) checkDashboard(forecasts bool) {
	var dashboard struct {
		Panels     []struct{ Targets []struct{ Expr string } }
		Templating struct {
			List []struct{ Type, Query string }
		}
	}
	data, err := os.ReadFile("../../docs/grafana-dashboard.json")
	s.check(err)
	s.check(json.Unmarshal(data, &dashboard))
	var queries []string
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			queries = append(queries, target.Expr)
		}
	}
	for _, variable := range dashboard.Templating.List {
		if variable.Type == "query" {
			queries = append(queries, regexp.MustCompile(`label_values\((.*), (\w+)\)`).ReplaceAllString(variable.Query, `count by ($2) ($1) unless vector(0)`))
		}
	}
	queries = slices.DeleteFunc(queries, func(q string) bool { return strings.Contains(q, "forestall_forecast_") != forecasts })
	if len(queries) < 2 || !forecasts && len(queries) < 10 {
		s.Errorf("the dashboard has only %d queries", len(queries))
	}
	for _, query := range queries {
		s.await(`"value":\[[\d.]+,"\d`, s.query(strings.NewReplacer("$job", "forestall", "$agents", "forestall-agents", "$group", ".*", "$__rate_interval", "5m").Replace(query)))
	}
}

func TestExternalSignalTriggersSwitchover(t *testing.T) {
	if testing.Short() {
		t.Skip("takes two minutes")
	}
	t.Parallel()
	began := time.Now()
	leak := func() float64 { return 100 + 6*time.Since(began).Seconds() }
	for name, fault := range map[string]func() string{
		"sessions":     func() string { return fmt.Sprint(sessions, min(leak(), 990)) }, // never reaches the limit
		"RAIDDegraded": func() string { return `raid_degraded{forestall_node="e1"} 1` },
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, 1)
			exporter := s.startMonitoring("15s", sessions+"100")
			s.apply("shop", "auto", s.example("monitoring:"))
			began = time.Now()
			exporter.set(fault)
			s.await(`"value"`, s.query(`app_sessions > 400 or raid_degraded`))
			t.Log(s.await(`switchover.*succeeded`, s.output("forestall operation list")), time.Since(began))
			s.await(name, s.output("forestall operation list -o json"))
		})
	}
}

func TestAlertsSurviveRestartsAndQuorumLoss(t *testing.T) {
	if testing.Short() {
		t.Skip("takes two minutes")
	}
	t.Parallel()
	s := newSite(t, 3)
	s.startMonitoring("1s", "")
	s.await(`"3"`, s.query(`sum(up{job="forestall"})`))
	s.await(`location of these servers`, s.output("forestall doctor"), "does not vote")
	s.processes["w1"].Kill()
	s.await(`AgentSilent`, s.alerts())

	s.processes["alertmanager"].Kill()
	s.processes["s1"].Kill()
	s.check(s.processes["alertmanager"].Start())
	s.await(`AgentSilent`, s.alerts())

	s.processes["s2"].Kill()
	s.await(`QuorumLost`, s.alerts())
	t.Log(s.await(`the quorum is lost`, s.output("! forestall doctor")))

	// A server that `forestall-server bootstrap` set up has no join list. It must still
	// find the others to rejoin under a new ID.
	s.run("sed -i -E '/^(join|bootstrap_expect):/d' s1.yaml")
	s.run("head -c 65536 /dev/urandom | dd of=s1/raft/raft.db conv=notrunc")
	for _, name := range []string{"s1", "s2", "w1"} {
		s.check(s.processes[name].Start())
	}
	s.await(`^\[`, s.alerts(), "QuorumLost", "AgentSilent")
	s.await(`s1\.2`, s.output("forestall server list"))
}
