package forestall

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// MetricsSpec selects series from the workload's Prometheus endpoint. The standard
// metrics of Prometheus client libraries and Micrometer are detected automatically.
type MetricsSpec struct {
	// Path is the HTTP path to scrape, such as /metrics. Nothing is scraped without it.
	Path string `json:"path,omitempty" redact:"query"`
	// Requests selects a counter of completed requests, by name and optional labels.
	// Default: detected.
	Requests string `json:"requests,omitempty"`
	// Errors selects a counter of failed requests, such as
	// http_requests_total{code=~"5.."}. Default: the requests with a 5xx status label.
	Errors string `json:"errors,omitempty"`
	// Latency selects a histogram or summary of request latency in seconds. Default:
	// detected.
	Latency string `json:"latency,omitempty"`
	// Limits lists gauges that must stay below a limit.
	Limits []MetricLimit `json:"limits,omitempty"`
	// Port is the port of the metrics endpoint, if it is the same for every instance. Default:
	// ${metrics_port} if the process section uses that variable, or else the instance's port.
	Port int `json:"port,omitempty"`
	// Scheme is http or https. Default: http.
	Scheme string `json:"scheme,omitempty"`
	// TLS is verify to check the certificate against the system's CAs and the instance's address, or
	// any to accept any certificate. It requires scheme https. Default: verify for the drivers
	// external and libvirt, and any for the others, whose instances are on the scraping node.
	TLS string `json:"tls,omitempty"`
}

// MetricsAddress returns the host:port of the metrics endpoint of the instance at address, or "" if
// it has none. For a worker, address is only a host.
func (s GroupSpec) MetricsAddress(address string) string {
	host, port := address, 0
	if i := strings.LastIndexByte(address, ':'); strings.Count(address, ":") == 1 || strings.Contains(address, "]:") {
		host = address[:i]
		port, _ = strconv.Atoi(address[i+1:]) // drivers report numbers
	} else if i >= 0 {
		host = "[" + address + "]"
	}
	switch {
	case s.Metrics.Path == "" || address == "":
		return ""
	case s.Metrics.Port != 0:
		return host + ":" + strconv.Itoa(s.Metrics.Port)
	case s.Process.NamesMetricsPort():
		return host + ":" + strconv.Itoa(port+1)
	}
	return address
}

func (s GroupSpec) validateMetricsEndpoint(f *fieldChecker) {
	m := s.Metrics
	f.inRange("metrics.port", m.Port, 0, 65535)
	if m.Scheme != "" && m.Scheme != "http" && m.Scheme != "https" {
		f.add("metrics.scheme", m.Scheme, "use http or https")
	}
	if m.TLS != "" && m.Scheme != "https" {
		f.add("metrics.tls", m.TLS, "set metrics.scheme to https, or remove this field")
	} else if m.TLS != "" {
		oneOf(f, "metrics.tls", m.TLS, "verify", "any")
	}
	switch {
	case !s.Process.NamesMetricsPort():
	case m.Port != 0:
		f.add("metrics.port", m.Port, "remove it, or replace ${metrics_port} in the process section with this number")
	case m.Path == "":
		f.missing("metrics.path", "give the path that is served on ${metrics_port}, such as /metrics")
	case s.Process.Port == 65535:
		f.add("process.port", s.Process.Port, "use a lower port, because ${metrics_port} is the next one")
	}
}

// MetricLimit is a gauge that means failure when it reaches Limit.
type MetricLimit struct {
	// Metric selects the gauge, by name and optional labels. The highest matching series
	// counts. Required.
	Metric string `json:"metric"`
	// Limit is the positive value at which the workload fails. Required.
	Limit float64 `json:"limit"`
}

// MetricSelector selects series of one metric in PromQL syntax, such as
// http_requests_total{code=~"5.."}.
type MetricSelector struct {
	Name     string
	matchers []labelMatcher
}

type labelMatcher struct {
	label   string
	pattern *regexp.Regexp
	negated bool
}

var (
	selectorSyntax = regexp.MustCompile(`(?s)^\s*([a-zA-Z_:][\w:.]*)\s*(?:\{(.*)\})?\s*$`)
	matcherSyntax  = regexp.MustCompile(`^([a-zA-Z_][\w.]*)\s*(=~|!~|!=|=)\s*("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|` + "`[^`]*`" + `)\s*(?:,\s*|$)`)
)

// ParseMetricSelector parses a metric name with optional label matchers (=, !=, =~
// and !~). As in PromQL, a regular expression must match the whole value.
func ParseMetricSelector(text string) (MetricSelector, error) {
	parts := selectorSyntax.FindStringSubmatch(text)
	if parts == nil {
		return MetricSelector{}, errors.New(`use a metric name with optional labels, such as http_requests_total{code=~"5.."}, without functions or operators`)
	}
	s := MetricSelector{Name: parts[1]}
	for rest := strings.TrimSpace(parts[2]); rest != ""; {
		m := matcherSyntax.FindStringSubmatch(rest)
		if m == nil {
			return MetricSelector{}, fmt.Errorf(`cannot read the label matcher at %s; use label="value" with =, !=, =~ or !~, separated by commas`, rest)
		}
		value, err := unquoteLabel(m[3])
		if err != nil {
			return MetricSelector{}, fmt.Errorf("label %s has an invalid escape sequence; double each backslash", m[1])
		}
		if !strings.HasSuffix(m[2], "~") {
			value = regexp.QuoteMeta(value)
		}
		pattern, err := regexp.Compile("^(?s:" + value + ")$")
		if err != nil {
			return MetricSelector{}, fmt.Errorf("correct the regular expression of label %s: %w", m[1], err)
		}
		s.matchers = append(s.matchers, labelMatcher{m[1], pattern, m[2][0] == '!'})
		rest = rest[len(m[0]):]
	}
	return s, nil
}

func unquoteLabel(quoted string) (string, error) {
	quote, rest := quoted[0], quoted[1:len(quoted)-1]
	if quote == '`' {
		return rest, nil
	}
	var b strings.Builder
	for rest != "" {
		r, _, tail, err := strconv.UnquoteChar(rest, quote)
		if err != nil {
			return "", err
		}
		b.WriteRune(r)
		rest = tail
	}
	return b.String(), nil
}

// Matches reports whether a series satisfies all label matchers. label returns the
// value of one of its labels, or "" if the series does not have it.
func (s MetricSelector) Matches(label func(name string) string) bool {
	for _, m := range s.matchers {
		if m.pattern.MatchString(label(m.label)) == m.negated {
			return false
		}
	}
	return true
}

// Labels returns the names of the labels that s tests.
func (s MetricSelector) Labels() []string {
	var names []string
	for _, m := range s.matchers {
		names = append(names, m.label)
	}
	return names
}

func (m MetricsSpec) validateSelectors(f *fieldChecker) {
	check := func(field, text string) {
		if _, err := ParseMetricSelector(text); text != "" && err != nil {
			f.add("metrics."+field, text, err.Error())
		}
	}
	check("requests", m.Requests)
	check("errors", m.Errors)
	check("latency", m.Latency)
	for i, l := range m.Limits {
		check(fmt.Sprintf("limits[%d].metric", i), l.Metric)
	}
}
