package render

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// ClientTraffic describes the latest request rate, error rate and latency in a group's history. It
// returns "" if the routers reported no requests.
func ClientTraffic(history []*forestallpb.HistorySeries) string {
	var latest uint32
	for _, s := range history {
		if times := s.GetTimes(); s.GetSignal() == "router.requests" && len(times) > 0 {
			latest = max(latest, times[len(times)-1])
		}
	}
	var requests, failed, unanswered, rejected, stalled, latency float64
	for _, s := range history {
		i := slices.Index(s.GetTimes(), latest)
		if i < 0 {
			continue
		}
		switch v := float64(s.GetValues()[i]); s.GetSignal() {
		case "router.requests":
			requests += v
		case "router.errors":
			failed += v
		case "router.unanswered":
			unanswered += v
		case "router.4xx":
			rejected += v
		case "router.stalled":
			stalled += v
		case "router.latency": // percentiles cannot be combined, so use the slowest instance
			latency = max(latency, v)
		}
	}
	waiting := format.If(stalled >= 1, fmt.Sprintf(", %.0f stalled", stalled))
	if requests == 0 {
		return format.If(waiting != "", "0.0 requests/s"+waiting)
	}
	p95 := time.Duration(latency * float64(time.Second)).Round(10 * time.Microsecond)
	return fmt.Sprintf("%.1f requests/s, %s %% errors", requests, format.Percent(100*failed/requests)) +
		format.If(unanswered > 0, " ("+format.Percent(100*unanswered/requests)+" % unanswered)") +
		format.If(rejected > 0, ", "+format.Percent(100*rejected/requests)+" % 4xx") + waiting + format.If(p95 > 0, ", p95 latency up to "+p95.String())
}

// EndpointShare returns three table cells for an endpoint of g: its share of the route's weight as
// a bar and as a percentage, and a note.
func EndpointShare(g *forestallpb.Group, e *forestallpb.Endpoint) []string {
	if why := notServing(g, e.GetResource()); why != "" {
		return []string{format.Bar(0), "-", "not serving: " + why}
	}
	var total int32
	for _, other := range g.GetRoute().GetEndpoints() {
		if notServing(g, other.GetResource()) == "" {
			total += other.GetWeight()
		}
	}
	share, decimals := 100*float64(e.GetWeight())/float64(max(1, total)), 0
	if share > 0 && share < 1 { // such as a canary among several instances
		decimals = 2
	}
	note := cmp.Or(format.If(e.GetDraining(), "draining"), format.If(e.GetMirror(), "mirrored requests"), " ")
	return []string{format.Bar(share), fmt.Sprintf("%.*f %%", decimals, share), note}
}

// notServing returns the state of a resource that cannot serve, or "". Such a resource keeps its
// weight in the route until another one takes over.
func notServing(g *forestallpb.Group, id string) string {
	for _, r := range g.GetResources() {
		if state := forestall.State(r.GetState()); r.GetId() == id && (state == forestall.Failed || state == forestall.Stopped) {
			return strings.ToLower(r.GetState())
		}
	}
	return ""
}
