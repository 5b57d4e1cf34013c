package receiver

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/forestall/forestall/server/internal/notice"
)

// Paths of the Events API v2.
const (
	eventsPath  = "/v2/enqueue"
	changesPath = "/v2/change/enqueue"
)

const (
	routingKeyLength = 32
	maxSummary       = 1024
)

// normalizePagerDuty also accepts the integration URL that PagerDuty displays, which contains the routing key.
func (t *Target) normalizePagerDuty(u *url.URL) error {
	if prefix, rest, ok := strings.Cut(u.Path, "/integration/"); ok && strings.HasSuffix(rest, "/enqueue") {
		if t.Secret != "" {
			return invalid("secret", "omit it; the URL already contains a routing key")
		}
		u.Path, t.Secret = prefix, strings.TrimSuffix(rest, "/enqueue")
	} else if u.Path = strings.TrimSuffix(u.Path, "/"); u.Path != "" && !strings.HasSuffix(u.Path, eventsPath) {
		return invalid("url", "use a URL of the Events API v2, which ends with %s or /integration/KEY/enqueue", eventsPath)
	}
	u.Path, u.RawPath = strings.TrimSuffix(u.Path, eventsPath)+eventsPath, ""
	if len(t.Secret) != routingKeyLength {
		return invalid("secret", "give the routing key (integration key) of an Events API v2 integration, which has %d characters", routingKeyLength)
	}
	return nil
}

// OpensIncident reports whether PagerDuty gets n as an incident, which a later Message must close. It gets
// other notices as change events.
func OpensIncident(n notice.Notice) bool { return n.Severity == notice.Critical }

func (s Sender) sendToPagerDuty(ctx context.Context, t Target, u *url.URL, m Message) error {
	dedupKey := fmt.Sprintf("forestall-%.16x", sha256.Sum256(fmt.Appendf(nil, "%q %q", m.Cluster+m.Origin, m.Subject())))
	resolve := object{"routing_key": t.Secret, "event_action": "resolve", "dedup_key": dedupKey}
	if m.resolved() {
		return s.post(ctx, t, u, m, resolve)
	}
	text, details := m.text(), object{}
	for _, l := range text.lines {
		details[l.label] = l.value
	}
	summary := text.heading(m.Cluster)
	if m.Alert != nil {
		summary = oneLine(summary+": "+m.Alert.Summary, maxSummary)
	}
	payload := object{"summary": summary, "source": m.Cluster, "timestamp": text.at.UTC().Format(time.RFC3339), "custom_details": details}
	if m.Notice != nil && !OpensIncident(*m.Notice) {
		changes := *u
		changes.Path = strings.TrimSuffix(u.Path, eventsPath) + changesPath
		return s.post(ctx, t, &changes, m, object{"routing_key": t.Secret, "payload": payload})
	}
	payload["severity"] = cmp.Or(text.severity, notice.Warning)
	err := s.post(ctx, t, u, m, object{"routing_key": t.Secret, "event_action": "trigger", "dedup_key": dedupKey, "client": "Forestall", "payload": payload})
	if err != nil || m.Test == nil {
		return err
	}
	return s.post(ctx, t, u, m, resolve)
}
