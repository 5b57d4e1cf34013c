package monitoring

import (
	"fmt"
	"hash/fnv"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	collector "go.opentelemetry.io/proto/otlp/collector/metrics/v1"
	common "go.opentelemetry.io/proto/otlp/common/v1"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"

	"github.com/forestall/forestall"
)

const (
	maxStreams = 512 // per signal
	maxBuckets = 320 // per histogram
	maxAhead   = 2 * time.Second
)

// point is a data point of any OTLP type.
type point struct {
	start, at  time.Time
	total      float64             // the value, or a histogram's count
	buckets    map[float64]float64 // counts by upper bound; nil unless it is a histogram
	counter    bool
	cumulative bool
}

// stream is one OTLP time series.
type stream struct {
	origin  uint64 // identifies the exporter
	last    point
	value   float64             // NaN if there is none
	buckets map[float64]float64 // observations in the latest interval
}

func (s *Sources) export(req *collector.ExportMetricsServiceRequest, now time.Time) *collector.ExportMetricsServiceResponse {
	var rejected collector.ExportMetricsPartialSuccess
	for _, batch := range req.GetResourceMetrics() {
		resource := attributes(batch.GetResource().GetAttributes())
		s.mu.Lock()
		if in := s.sender(resource); in == nil {
			rejected.ErrorMessage = "the resource attributes identify no single instance with monitoring.signals on this node; set service.name to the group, or forestall.resource to the resource ID"
		} else {
			for _, scope := range batch.GetScopeMetrics() {
				origin := hash(resource, scope.GetScope().GetName())
				for _, m := range scope.GetMetrics() {
					in.receive(m, origin, now, &rejected)
				}
			}
		}
		s.mu.Unlock()
	}
	if rejected.GetErrorMessage() == "" {
		return &collector.ExportMetricsServiceResponse{}
	}
	return &collector.ExportMetricsServiceResponse{PartialSuccess: &rejected}
}

// sender returns the instance that the resource attributes identify, or nil.
func (s *Sources) sender(resource map[string]string) *instance {
	if id, set := resource["forestall.resource"]; set {
		return s.instances[forestall.ResourceID(id)]
	}
	pid, _ := strconv.Atoi(resource["process.pid"]) // 0 matches no process
	var named []*instance
	for _, in := range s.instances {
		if slices.Contains(in.pids, pid) {
			return in
		}
		if string(in.group) == resource["service.name"] && in.running {
			named = append(named, in)
		}
	}
	if len(named) != 1 {
		return nil
	}
	return named[0]
}

func (in *instance) receive(m *metrics.Metric, origin uint64, now time.Time, rejected *collector.ExportMetricsPartialSuccess) {
	for _, sig := range in.signals {
		if sig.OTLP == "" || sig.OTLP != m.GetName() || sig.matches == nil {
			continue
		}
		if sig.err = sig.accepts(m); sig.err != nil {
			rejected.ErrorMessage = sig.err.Error()
			continue
		}
		scale := 1.0
		if factor, known := seconds[m.GetUnit()]; known && sig.Type == forestall.SignalLatency {
			scale = factor
		}
		var exported time.Time
		eachPoint(m, scale, func(labels map[string]string, p point) {
			if p.at.After(exported) && p.at.Sub(now) <= maxAhead {
				exported = p.at
			}
			if !sig.matches(labels) {
				return
			}
			if problem := sig.observe(origin, labels, p, now); problem != "" {
				rejected.RejectedDataPoints++
				rejected.ErrorMessage = sig.OTLP + ": " + problem
			}
		})
		// Exporters omit series that have ended and, with delta temporality, idle ones.
		maps.DeleteFunc(sig.streams, func(_ uint64, st *stream) bool {
			return st.origin == origin && exported.Sub(st.last.at) > time.Second/2
		})
		sig.changed = true
	}
}

var seconds = map[string]float64{"ms": 1e-3, "milliseconds": 1e-3, "us": 1e-6, "ns": 1e-9, "min": 60}

// accepts returns an error if m's data type cannot provide the signal.
func (sig *signal) accepts(m *metrics.Metric) error {
	switch sum := m.GetSum(); {
	case m.GetSummary() != nil:
		return fmt.Errorf("OTLP metric %s is a summary; export a histogram or a gauge", sig.OTLP)
	case sum.GetIsMonotonic() && sig.Type == forestall.SignalLatency:
		return fmt.Errorf("OTLP metric %s is a counter; latency needs a histogram or a gauge", sig.OTLP)
	case sum != nil && !isCumulative(sum.GetAggregationTemporality()) && !(sig.isRate() && sum.GetIsMonotonic()):
		return fmt.Errorf("OTLP metric %s reports only changes; export it with cumulative temporality", sig.OTLP)
	}
	return nil
}

// observe records p, or returns the reason for rejecting it.
func (sig *signal) observe(origin uint64, labels map[string]string, p point, now time.Time) (problem string) {
	key := hash(origin, labels)
	st := sig.streams[key]
	switch {
	case now.Sub(p.at) > sig.MaxAge.D() || p.at.Sub(now) > maxAhead:
		return "the timestamp is older than max_age, or in the future"
	case len(p.buckets) > maxBuckets:
		return fmt.Sprintf("the histogram has more than %d buckets", maxBuckets)
	case st == nil && len(sig.streams) >= maxStreams:
		return fmt.Sprintf("more than %d series match; select fewer with attributes", maxStreams)
	case st == nil:
		st = &stream{}
		sig.streams[key] = st
	case !p.at.After(st.last.at):
		return "" // a retry
	}
	before := st.last
	*st = stream{origin: origin, last: p, value: math.NaN()}
	if p.buckets == nil && !(p.counter && sig.isRate()) {
		st.value = p.total
		return ""
	}
	if p.cumulative {
		if before.at.IsZero() || !p.start.Equal(before.start) || p.total < before.total {
			return "" // the first point, or a reset
		}
		p.start, p.total, p.buckets = before.at, p.total-before.total, subtract(p.buckets, before.buckets)
	}
	if !sig.isRate() {
		st.buckets = p.buckets
	} else if p.at.After(p.start) && p.start.Unix() > 0 {
		st.value = p.total / p.at.Sub(p.start).Seconds()
	}
	return ""
}

// subtract returns the observations since before, or nil if the buckets have changed.
func subtract(now, before map[float64]float64) map[float64]float64 {
	delta := maps.Clone(now)
	for bound, count := range before {
		if current, kept := delta[bound]; !kept || current < count {
			return nil
		}
		delta[bound] -= count
	}
	return delta
}

// aggregate drops stale streams and computes the reading from the others.
func (sig *signal) aggregate(now time.Time) {
	streams := len(sig.streams)
	maps.DeleteFunc(sig.streams, func(_ uint64, st *stream) bool { return now.Sub(st.last.at) > sig.MaxAge.D() })
	if !sig.changed && streams == len(sig.streams) {
		return
	}
	r, buckets := reading{value: math.NaN()}, map[float64]float64{}
	for _, st := range sig.streams {
		if st.last.at.After(r.at) {
			r.at, r.stamp = st.last.at, float64(st.last.at.UnixMicro())
		}
		r.value = sig.combine(r.value, st.value)
		for bound, count := range st.buckets {
			buckets[bound] += count
		}
	}
	r.value = sig.combine(r.value, percentile99(buckets))
	sig.reading, sig.changed = r, false
}

// percentile99 returns the lower bound of the bucket that holds the 99th percentile, or
// NaN without observations. Interpolating would overstate the latency in a wide bucket,
// such as the SDK's default first bucket of 0 to 5 seconds.
func percentile99(buckets map[float64]float64) float64 {
	var total, seen, lower float64
	for _, count := range buckets {
		total += count
	}
	for _, bound := range slices.Sorted(maps.Keys(buckets)) {
		if seen += buckets[bound]; seen > 0 && seen >= 0.99*total {
			return lower
		}
		lower = bound
	}
	return math.NaN()
}

func hash(a, b any) uint64 {
	h := fnv.New64a()
	fmt.Fprintf(h, "%#v %#v", a, b) // prints maps in key order
	return h.Sum64()
}

func attributes(list []*common.KeyValue) map[string]string {
	out := make(map[string]string, len(list))
	for _, a := range list {
		switch v := a.GetValue().GetValue().(type) {
		case *common.AnyValue_StringValue:
			out[a.GetKey()] = v.StringValue
		case *common.AnyValue_IntValue:
			out[a.GetKey()] = strconv.FormatInt(v.IntValue, 10)
		case *common.AnyValue_BoolValue:
			out[a.GetKey()] = strconv.FormatBool(v.BoolValue)
		case *common.AnyValue_DoubleValue:
			out[a.GetKey()] = strconv.FormatFloat(v.DoubleValue, 'g', -1, 64)
		}
	}
	return out
}
