package reads

import (
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
)

// Status returns the state of each read-only address. Only Group, Reads and ReadError are set.
func (s *Service) Status() (all []forestall.RouterStatus) {
	if s.cfg.Router == nil {
		return nil
	}
	routes := s.cfg.Router.Status()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, route := range routes {
		g := s.groups[route.Group]
		if g == nil {
			continue
		}
		st := forestall.RouterStatus{Group: route.Group}
		if route.Error != "" {
			st.ReadError = "listen.read_only: " + strings.TrimPrefix(route.Error, "listen.address: ")
		}
		for _, v := range g.verdicts {
			st.Reads = append(st.Reads, g.status(v, route.Endpoints))
		}
		all = append(all, st)
	}
	return all
}

func (g *group) status(v verdict, endpoints []forestall.EndpointStatus) forestall.ReadStatus {
	st := forestall.ReadStatus{Resource: v.Resource, Serving: v.reason == "", Reason: v.reason}
	asPrimary := v.Resource + primarySuffix
	if slices.ContainsFunc(g.read.Endpoints, func(e forestall.Endpoint) bool { return e.Resource == asPrimary && e.Weight > 0 }) {
		st.Serving, st.Reason = true, "fallback to the primary, because no standby qualifies"
	}
	for _, e := range endpoints {
		if e.Resource == v.Resource || e.Resource == asPrimary {
			st.Open += e.Open
		}
	}
	return st
}

// Standing compares a standby with its primary.
type Standing struct {
	Ready       bool // it is a hot standby that is not being built, rebuilt, promoted or removed
	Lag         forestall.Bytes
	LagKnown    bool
	Synchronous bool // the primary last reported it as a synchronous standby
}

// Standing returns the standing of a resource, or the zero value if it is not tracked.
func (s *Service) Standing(r forestall.Resource) Standing {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[r.Group]
	if g == nil || g.states[r.ID] == nil {
		return Standing{}
	}
	st, now := g.states[r.ID], time.Now()
	return Standing{
		Ready:       st.ready,
		Lag:         max(st.data.LagBytes, g.log.lagBytes(g.primary, st.data.Replayed, st.dataAt)),
		LagKnown:    st.data.Replayed.Known() && (now.Sub(g.primaryAt) < freshFor || !g.missesWrites(st, now)),
		Synchronous: slices.Contains(g.primary.Synchronous, r.ID) && now.Sub(g.primaryAt) < maxSilence,
	}
}

var (
	servingDesc = prometheus.NewDesc("forestall_router_read_serving", "1 if this router's read-only address sends new connections to the resource, otherwise 0.", []string{"group", "resource"}, nil)
	openDesc    = prometheus.NewDesc("forestall_router_read_connections", "Open connections from this router's read-only address to each resource.", []string{"group", "resource"}, nil)
)

// Describe implements prometheus.Collector.
func (s *Service) Describe(ch chan<- *prometheus.Desc) {
	ch <- servingDesc
	ch <- openDesc
}

// Collect implements prometheus.Collector.
func (s *Service) Collect(ch chan<- prometheus.Metric) {
	for _, st := range s.Status() {
		for _, r := range st.Reads {
			serving := 0.0
			if r.Serving {
				serving = 1
			}
			ch <- prometheus.MustNewConstMetric(servingDesc, prometheus.GaugeValue, serving, string(st.Group), string(r.Resource))
			ch <- prometheus.MustNewConstMetric(openDesc, prometheus.GaugeValue, float64(r.Open), string(st.Group), string(r.Resource))
		}
	}
}
