// Package heartbeat encodes evidence and observations incrementally (docs/adr/0325).
//
// An item is sent when it changes. After that, each new measurement with the same result is
// confirmed with one bit and a shared timestamp. An item that is no longer measured is not
// confirmed, so it expires as it would with full reports.
package heartbeat

import (
	"math"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/detect"
)

// MaxSlots bounds the items of one stream.
const MaxSlots = 1 << 15

// A figure or text that is only displayed is sent again after refreshEvery. A figure is sent
// earlier if it has moved by more than tolerance, as a share of its limit.
const (
	refreshEvery = 30 * time.Second
	tolerance    = 0.01
)

// Calm reports whether e is a forecast that finds no trend towards its limit. Such evidence
// affects a score only by being fresh or expired.
func Calm(e *forestall.Evidence) bool {
	return showsNoRisk(e) && isTrend(e.Signal)
}

func isTrend(signal string) bool {
	if strings.HasPrefix(signal, "probe.") {
		for _, symptom := range []string{detect.SlowProbeSuffix, detect.DelayedProbeSuffix, ".failures.forecast"} {
			if strings.HasSuffix(signal, symptom) {
				return false
			}
		}
	}
	return strings.HasSuffix(signal, ".forecast")
}

// showsNoRisk reports whether the reason of e cannot appear in a score.
func showsNoRisk(e *forestall.Evidence) bool {
	return e.Value == 0 && !e.Hard && e.Failure == "" && e.ToLimit == nil && e.History == nil && e.Signals == nil && e.Signal != detect.SignalUnusual
}

// figuresDecide reports whether the leader uses the measure and limit of a signal that shows no
// risk. It compares latencies and load, and needs the size and free space of file systems.
func figuresDecide(signal string) bool {
	series := strings.TrimPrefix(signal, "host.")
	return !isTrend(signal) || series == "disk.used.forecast" || series == "inodes.used.forecast"
}

func within(a, b, limit float64) bool { return math.Abs(a-b) <= tolerance*limit }

// sameVerdict compares two items of one signal, except for their time, measure, limit and reason.
func sameVerdict(a, b *forestall.Evidence) bool {
	return a.Value == b.Value && a.Hard == b.Hard && a.PassedBefore == b.PassedBefore && a.Failure == b.Failure && a.Status == b.Status && a.Cause == b.Cause && a.Unit == b.Unit && a.TTL == b.TTL &&
		samePointee(a.ToLimit, b.ToLimit) && a.PaceSeconds == b.PaceSeconds && slices.Equal(a.Signals, b.Signals) && slices.Equal(a.History, b.History)
}

// sameStatus compares two observations, except for their time, their CPU use and the description
// of a passed readiness check, which includes its latency.
func sameStatus(a, b forestall.Observed) bool {
	if !samePointee(a.Data, b.Data) || !samePointee(a.Config, b.Config) || !samePointee(a.Glass, b.Glass) || !samePointee(a.Checksums, b.Checksums) {
		return false
	}
	a.At, a.CPU, a.Data, a.Config, a.Glass, a.Checksums = b.At, b.CPU, b.Data, b.Config, b.Glass, b.Checksums
	if a.Ready {
		a.ReadyWhy = b.ReadyWhy
	}
	return a == b
}

func samePointee[T any](a, b *T) bool { return a == b || reflect.DeepEqual(a, b) }
