package server

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

const (
	// Alertmanager forgets its alerts when it restarts, and resolves one at its end time.
	alertRepeat   = 30 * time.Second
	alertValidity = 5 * time.Minute
	alertBatch    = 256
	// clusterLabel marks Forestall's own alerts, which never count as evidence.
	clusterLabel = "forestall_cluster"
)

// postableAlert is an alert in Alertmanager's API v2.
type postableAlert struct {
	Labels       map[string]string `json:"labels"`
	Annotations  map[string]string `json:"annotations"`
	StartsAt     time.Time         `json:"startsAt"`
	EndsAt       time.Time         `json:"endsAt"`
	GeneratorURL string            `json:"generatorURL"`
}

// alertmanager keeps one Alertmanager up to date.
type alertmanager struct {
	Webhook
	client        *http.Client
	cluster, link string
	alerts        func(now time.Time) []forestall.Alert
	failed        prometheus.Counter
	log           *slog.Logger
}

// notifyAlertmanager runs on every server until ctx is done. The leader sends the
// alerts. A server without a quorum also sends them, together with QuorumLost.
func (s *Server) notifyAlertmanager(ctx context.Context, to Webhook) error {
	var lost forestall.Alert
	healthy := time.Now()
	return alertmanager{
		Webhook: to, client: s.webhooks, cluster: s.identity.Identity().Cluster, link: backend{s}.WebURL() + "/ui/", failed: s.metrics.webhooks, log: s.log,
		alerts: func(now time.Time) (alerts []forestall.Alert) {
			if !s.quorum().lost() || s.removed.Load() {
				healthy = now
			}
			isolated, firing := now.Sub(healthy) > silentAfter, lost.Name != "" && lost.Ended.IsZero()
			switch {
			case isolated && !firing:
				lost = forestall.Alert{
					Name: "QuorumLost", Severity: "critical", Subject: string(s.cfg.ID), Since: healthy,
					Summary: "server " + string(s.cfg.ID) + " cannot reach a majority of the servers; without one, no failover is possible",
				}
				for _, a := range s.writeAlerts() {
					lost.Summary += "; " + a.Summary
				}
			case firing && !isolated:
				lost.Ended = now
			}
			if lost.Name != "" {
				alerts = append(alerts, lost)
			}
			if leader, _ := s.node.Leader(); leader == s.cfg.ID || isolated {
				alerts = append(alerts, s.node.State().Alerts()...)
			}
			return alerts
		},
	}.run(ctx)
}

func (m alertmanager) run(ctx context.Context) error {
	u, err := url.Parse(m.URL)
	if err != nil {
		return errors.New("alertmanagers: invalid URL")
	}
	const path = "/api/v2/alerts"
	u.Path = strings.TrimSuffix(strings.TrimRight(u.Path, "/"), path) + path
	m.URL = u.String()

	var sent []forestall.Alert
	var sentAt time.Time
	for failures := 0; ; {
		now, wait := time.Now(), time.Second
		alerts := slices.DeleteFunc(m.alerts(now), func(a forestall.Alert) bool { return !a.Ended.IsZero() && now.Sub(a.Ended) >= fsm.KeptAlert })
		if !slices.Equal(alerts, sent) || now.Sub(sentAt) >= alertRepeat {
			if err := m.send(ctx, alerts, now); err == nil {
				sent, sentAt, failures = alerts, now, 0
			} else if ctx.Err() == nil {
				m.failed.Inc()
				m.log.Warn("cannot send alerts to Alertmanager; retrying", "err", err)
				wait = deliveryRetry.Delay(failures)
				failures++
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(wait):
		}
	}
}

func (m alertmanager) send(ctx context.Context, alerts []forestall.Alert, now time.Time) error {
	for batch := range slices.Chunk(alerts, alertBatch) {
		payload := make([]postableAlert, len(batch))
		for i, a := range batch {
			labels := map[string]string{
				"alertname": a.Name, "severity": a.Severity, clusterLabel: m.cluster, "group": string(a.Group), "node": string(a.Node), "subject": a.Subject,
			}
			maps.DeleteFunc(labels, func(_, value string) bool { return value == "" })
			if a.Ended.IsZero() {
				a.Ended = now.Add(alertValidity)
			}
			if a.Since.After(a.Ended) { // after a clock step; Alertmanager would reject it
				a.Since = a.Ended
			}
			payload[i] = postableAlert{Labels: labels, Annotations: map[string]string{"summary": a.Summary}, StartsAt: a.Since, EndsAt: a.Ended, GeneratorURL: m.link}
		}
		if err := m.post(ctx, m.client, payload); err != nil {
			return err
		}
	}
	return nil
}
