package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// metrics is one scrape of a server.
type metrics map[string]*dto.MetricFamily

// sum adds up the series of a counter or gauge. If labels are given, a series must have
// one of these label values.
func (m metrics) sum(name string, labels ...string) (total float64) {
	for _, s := range m[name].GetMetric() {
		if len(labels) == 0 || slices.ContainsFunc(s.GetLabel(), func(l *dto.LabelPair) bool { return slices.Contains(labels, l.GetValue()) }) {
			total += s.GetGauge().GetValue() + s.GetCounter().GetValue()
		}
	}
	return total
}

func (m metrics) passes() *dto.Histogram {
	return m["forestall_leader_round_seconds"].GetMetric()[0].GetHistogram()
}

func (f *fleet) get(ctx context.Context, server, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+f.metricsOf[server]+path, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept-Encoding", "identity")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s of %s: %s", path, server, body)
	}
	return body, errors.Join(err, resp.Body.Close())
}

func (f *fleet) scrape(ctx context.Context, server string) (metrics, error) {
	body, err := f.get(ctx, server, "/metrics")
	if err != nil {
		return nil, err
	}
	parser := expfmt.NewTextParser(model.UTF8Validation)
	return parser.TextToMetricFamilies(bytes.NewReader(body))
}

// untilMetrics waits until the leader's metrics meet a condition.
func (f *fleet) untilMetrics(ctx context.Context, what string, ok func(metrics) bool) error {
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); {
		for server := range f.metricsOf { // only the leader has connected agents
			if m, err := f.scrape(ctx, server); err == nil && m.sum("forestall_agents_connected") > 0 && ok(m) {
				return nil
			}
		}
		// Scraping a large fleet takes CPU time from it.
		if err := sleep(ctx, max(250, time.Duration(f.size))*time.Millisecond); err != nil {
			return err
		}
	}
	return fmt.Errorf("timed out waiting for %s", what)
}
