package monitoring

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/internal/netallow"
	"github.com/forestall/forestall/internal/specref"
)

const (
	queryTimeout     = 10 * time.Second
	maxResponseBytes = 1 << 20
)

// cause returns CauseWorkload for a query that gives the same result for all instances,
// because a move cannot improve it.
func (sig *signal) cause() forestall.CauseClass {
	if sig.Query != "" && !strings.Contains(strings.ReplaceAll(sig.Query, "${group}", ""), "${") {
		return forestall.CauseWorkload
	}
	return ""
}

// poll starts sig's query if it is due. The caller holds mu.
func (s *Sources) poll(ctx context.Context, now time.Time, t *collect.Target, sig *signal) {
	if sig.running || now.Before(sig.due) {
		return
	}
	host, port, err := net.SplitHostPort(t.Address)
	if err != nil {
		host = t.Address
	}
	variables := forestall.Variables{"address": t.Address, "host": host, "port": port, "node": string(s.cfg.Node), "group": string(t.Spec.ID), "resource": string(t.Resource)}
	for name, value := range variables {
		if strings.Contains(sig.Query, "${"+name+"}") && (value == "" || strings.ContainsAny(value, "\"'`\\\n")) {
			sig.err = fmt.Errorf("${%s} is %q for this instance; select its series by another variable", name, value)
			return
		}
	}
	query, err := variables.Expand(sig.Query)
	if err != nil {
		sig.err = err
		return
	}
	server := strings.TrimRight(t.Spec.Monitoring.Prometheus, "/")
	sig.running, sig.due = true, now.Add(sig.Interval.D()-time.Second/2) // Fill runs about once a second
	s.queries.Go(func() {
		r, err := s.read(ctx, server, query, sig)
		s.mu.Lock()
		defer s.mu.Unlock()
		sig.reading, sig.err, sig.running = r, err, false
	})
}

// read evaluates query and determines the age of its inputs. That takes a second query,
// because Prometheus dates every result with the time of evaluation.
func (s *Sources) read(ctx context.Context, server, query string, sig *signal) (reading, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	began := time.Now()
	result, err := s.query(ctx, server, url.Values{"query": {query}})
	if err != nil || len(result) == 0 {
		return reading{}, err
	}
	evaluated := result[0].Timestamp
	r := reading{value: math.NaN(), stamp: float64(evaluated) / 1000}
	for _, sample := range result {
		r.value = sig.combine(r.value, float64(sample.Value))
	}
	if inputs, optional := selectors(query); len(inputs) > 0 {
		for i, selector := range inputs {
			inputs[i] = fmt.Sprintf(`label_replace(min(timestamp(%s)), "input", "%d", "", "")`, selector, i)
		}
		stamps, err := s.query(ctx, server, url.Values{"query": {strings.Join(inputs, " or ")}, "time": {evaluated.String()}})
		if err != nil {
			return reading{}, fmt.Errorf("determine the age of the data: %w", err)
		}
		if len(stamps) == 0 || len(stamps) < len(inputs) && !optional {
			return reading{}, nil
		}
		for _, stamp := range stamps {
			r.stamp = min(r.stamp, float64(stamp.Value))
		}
	}
	r.at = began.Add(-evaluated.Time().Sub(time.UnixMilli(int64(r.stamp * 1000))))
	return r, nil
}

func (s *Sources) query(ctx context.Context, server string, form url.Values) ([]model.Sample, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, server+"/api/v1/query", strings.NewReader(form.Encode()))
	if err != nil {
		return nil, err
	}
	if proxy, _ := http.ProxyFromEnvironment(req); proxy != nil { // the dialer sees only the proxy
		if err := netallow.Check(ctx, specref.URLAddress(server)); err != nil {
			return nil, fmt.Errorf("monitoring.prometheus: %w", err)
		}
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	res, err := s.cfg.Credentials[server].Do(s.client, req)
	if err != nil {
		return nil, fmt.Errorf("query Prometheus at %w", err)
	}
	defer res.Body.Close()
	result, err := decodeResult(res.StatusCode, res.Body)
	if err != nil {
		return nil, fmt.Errorf("query Prometheus at %s: %w", req.URL.Host, err)
	}
	return result, nil
}

func decodeResult(status int, body io.Reader) ([]model.Sample, error) {
	var r struct {
		Status, Error string
		Warnings      []string
		Data          struct {
			ResultType string
			Result     json.RawMessage
		}
	}
	limited := &io.LimitedReader{R: body, N: maxResponseBytes}
	switch err := json.NewDecoder(limited).Decode(&r); {
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		return nil, fmt.Errorf("status %d; add credentials for this URL under prometheus in the agent's configuration", status)
	case limited.N == 0:
		return nil, errors.New("the result exceeds 1 MiB; aggregate it in the query")
	case r.Status == "error":
		return nil, errors.New(excerpt(r.Error))
	case err != nil || r.Status != "success":
		return nil, fmt.Errorf("status %d without a query result; check monitoring.prometheus", status)
	}
	for _, warning := range r.Warnings {
		if !strings.HasPrefix(warning, "PromQL info") {
			return nil, fmt.Errorf("the result may be incomplete: %s", excerpt(warning))
		}
	}
	switch r.Data.ResultType {
	case "scalar":
		var scalar model.Scalar
		err := json.Unmarshal(r.Data.Result, &scalar)
		return []model.Sample{{Value: scalar.Value, Timestamp: scalar.Timestamp}}, err
	case "vector":
		var vector []model.Sample
		if err := json.Unmarshal(r.Data.Result, &vector); err != nil || len(vector) == 0 || vector[0].Histogram == nil {
			return vector, err
		}
	}
	return nil, errors.New("the result is not a number; apply a function such as rate, max_over_time or histogram_quantile")
}

// excerpt shortens another system's message and removes its control characters.
func excerpt(text string) string {
	return fmt.Sprintf("%.200s", strings.Join(strings.FieldsFunc(text, func(r rune) bool { return !strconv.IsPrint(r) }), " "))
}
