package monitoring

import (
	"math"
	"slices"
	"time"

	common "go.opentelemetry.io/proto/otlp/common/v1"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
)

// dataPoint has the fields that all OTLP data points share.
type dataPoint interface {
	GetAttributes() []*common.KeyValue
	GetStartTimeUnixNano() uint64
	GetTimeUnixNano() uint64
	GetFlags() uint32
}

func isCumulative(t metrics.AggregationTemporality) bool {
	return t != metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA
}

// eachPoint converts m's data points. Values and bucket bounds are multiplied by scale.
func eachPoint(m *metrics.Metric, scale float64, f func(labels map[string]string, p point)) {
	emit := func(d dataPoint, p point) {
		if d.GetFlags()&uint32(metrics.DataPointFlags_DATA_POINT_FLAGS_NO_RECORDED_VALUE_MASK) != 0 {
			p = point{total: math.NaN()}
		}
		p.start, p.at = time.Unix(0, int64(d.GetStartTimeUnixNano())), time.Unix(0, int64(d.GetTimeUnixNano()))
		f(attributes(d.GetAttributes()), p)
	}
	sum, explicit, exponential := m.GetSum(), m.GetHistogram(), m.GetExponentialHistogram()
	for _, d := range slices.Concat(m.GetGauge().GetDataPoints(), sum.GetDataPoints()) {
		value := d.GetAsDouble() + float64(d.GetAsInt()) // at most one is set
		emit(d, point{total: scale * value, counter: sum.GetIsMonotonic(), cumulative: isCumulative(sum.GetAggregationTemporality())})
	}
	optional := func(sum *float64) float64 {
		if sum == nil {
			return math.NaN()
		}
		return *sum
	}
	for _, d := range explicit.GetDataPoints() {
		buckets, counts := map[float64]float64{}, d.GetBucketCounts()
		if len(d.GetExplicitBounds()) == 0 {
			counts = nil // a single bucket carries no information about the values
		}
		for i, count := range counts[:min(len(counts), maxBuckets+1)] {
			bound := math.Inf(1)
			if i < len(d.GetExplicitBounds()) {
				bound = scale * d.GetExplicitBounds()[i]
			}
			buckets[bound] += float64(count)
		}
		emit(d, point{total: float64(d.GetCount()), sum: optional(d.Sum), scale: scale, buckets: buckets, cumulative: isCumulative(explicit.GetAggregationTemporality())})
	}
	for _, d := range exponential.GetDataPoints() {
		lower := func(i int) float64 {
			return scale * math.Exp2(math.Ldexp(float64(int(d.GetPositive().GetOffset())+i), -int(d.GetScale())))
		}
		buckets, counts := map[float64]float64{lower(0): 0}, d.GetPositive().GetBucketCounts()
		buckets[0] = float64(d.GetZeroCount())
		for i, count := range counts[:min(len(counts), maxBuckets+1)] {
			buckets[lower(i+1)] += float64(count)
		}
		emit(d, point{total: float64(d.GetCount()), sum: optional(d.Sum), scale: scale, buckets: buckets, cumulative: isCumulative(exponential.GetAggregationTemporality())})
	}
}
