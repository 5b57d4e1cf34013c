//go:build linux

package collect

// requestHistograms are the conventional names of the request duration, in order of
// preference. Their _count series also count requests.
var requestHistograms = []string{
	"http_server_requests_seconds",         // Micrometer
	"http_server_request_duration_seconds", // OpenTelemetry
	"http_request_duration_seconds",
	"flask_http_request_duration_seconds",
	"django_http_requests_latency_seconds_by_view_method",
	"grpc_server_handling_seconds",
}

var requestCounters = []string{"http_requests_total", "django_http_responses_total_by_status_total", "grpc_server_handled_total"}

// notMonitoring is a label filter that excludes requests to monitoring endpoints, including
// the agent's own scrapes, from automatically detected series.
const notMonitoring = `{uri!~"/actuator.*|/metrics",handler!="/metrics",path!="/metrics",route!="/metrics"}`

var (
	statusLabels     = []string{"status", "code", "status_code", "http_response_status_code", "grpc_code"}
	grpcServerErrors = []string{"Unknown", "Internal", "Unavailable", "DataLoss", "DeadlineExceeded"}
)

// standardGauges are pairs of usage and limit with identical labels.
var standardGauges = []struct {
	series, used, limit string
	pool                bool
}{
	{"files.open", "process_open_fds", "process_max_fds", false},
	{"files.open", "process_files_open_files", "process_files_max_files", false},
	{"app.pool.database", "hikaricp_connections_active", "hikaricp_connections_max", true},
	{"app.pool.database", "jdbc_connections_active", "jdbc_connections_max", true},
	{"app.pool.database", "go_sql_in_use_connections", "go_sql_max_open_connections", true},
	{"app.pool.threads", "tomcat_threads_busy_threads", "tomcat_threads_config_max_threads", true},
	{"app.pool.threads", "jetty_threads_busy", "jetty_threads_config_max", true},
	{"app.pool.connections", "tomcat_connections_current_connections", "tomcat_connections_config_max_connections", true},
}

// reportStandard adds the standard gauges that /proc has not already supplied.
func (c *scraper) reportStandard(s *sink) {
	for _, g := range standardGauges {
		var n nearest
		for _, used := range c.families[g.used].GetMetric() {
			for _, limit := range c.families[g.limit].GetMetric() {
				if value(limit) > 0 && labelKey(used) == labelKey(limit) {
					n.take(value(used), value(limit))
				}
			}
		}
		if n.limit == 0 || s.find(g.series) != nil {
			continue
		}
		if g.pool { // a burst or a slow dependency also fills a pool
			low := c.pools[g.series]
			n.value, s.doubt = low.observe(n.value/n.limit)*n.limit, unconfirmed
			c.pools[g.series] = low
		}
		s.add(g.series, n.value, n.limit, "count", RoleUsage)
	}
	c.reportHeap(s)
}
