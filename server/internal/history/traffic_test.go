package history

import (
	"strconv"
	"testing"
	"time"
)

func TestTrafficLeavesRoomForTheCauseOfAScore(t *testing.T) {
	var s Store
	now := time.Unix(1e9, 0)
	for i := range maxSeries {
		s.RecordTraffic(Meta{Group: "web", Resource: strconv.Itoa(i), Signal: "router.requests"}, now, 1)
	}
	cause := Meta{Group: "db", Resource: "db-1", Signal: "disk.used"}
	if s.Record(cause, now, 1, true); s.series[cause.key()] == nil {
		t.Error("the cause was not recorded")
	}
}
