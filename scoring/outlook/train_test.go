package outlook

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"testing"
)

// examplesOf takes an example from each hour of two days of a usage curve.
func examplesOf(s shape, seed uint64) *Examples {
	var times []int64
	var values []float64
	var rows []Moment
	for row := range 2 * 24 * 6 {
		if times, values = append(times, epoch+600*int64(row)), append(values, s(float64(row)/6)); row%6 == 0 {
			rows = append(rows, Moment{row, 2*24*6 - 1})
		}
	}
	e := new(Examples)
	e.Add(times, values, rows, rand.New(rand.NewPCG(seed, 0)))
	return e
}

func TestTrainingLearnsAndIsReproducible(t *testing.T) {
	sources := []Source{{Disk, 1, examplesOf(stairs(1, 30, 2, 1), 1)}, {Memory, 1, examplesOf(growth(30, 0, 0.5), 2)}}
	unseen := examplesOf(growth(50, 0, 0.3), 3)
	untrained, trained := Train(sources, 0, 1), Train(sources, 20_000, 1)
	if before, after := untrained.Loss(Memory, unseen), trained.Loss(Memory, unseen); after > before/2 {
		t.Errorf("the loss on another series went from %.2f to %.2f", before, after)
	}
	first, err := json.Marshal(trained)
	second, _ := json.Marshal(Train(sources, 20_000, 1))
	var read Model
	if err != nil || !bytes.Equal(first, second) || json.Unmarshal(first, &read) != nil || read.Loss(Disk, unseen) != trained.Loss(Disk, unseen) {
		t.Errorf("the model differs after another training or after encoding: %v", err)
	}
	if json.Unmarshal([]byte(`{"shared":[[1],[2]],"kinds":{"disk":[3]}}`), &read) == nil {
		t.Error("a model of another size was accepted")
	}
}

func TestKindOf(t *testing.T) {
	for series, want := range map[[2]string]Kind{
		{"host.disk.used", "bytes"}: Disk, {"inodes.used", "count"}: Disk, {"node_filesystem_avail_bytes", ""}: Disk,
		{"memory.heap", "bytes"}: Memory, {"Memory usage", ""}: Memory, {"disk.used /var/lib/memcached", "bytes"}: Disk,
		{"files.open", "count"}: Count, {"app.queue", "count"}: Count, {"disk.latency", "seconds"}: Other, {"used", ""}: Other,
	} {
		if got := KindOf(series[0], series[1]); got != want {
			t.Errorf("%q is %s, want %s", series, got, want)
		}
	}
}
