package libvirt

import (
	"testing"

	lv "github.com/digitalocean/go-libvirt"
)

func TestFreeMemoryExcludesUntouchedGuestMemory(t *testing.T) {
	untouched := untouchedKiB([]lv.TypedParam{
		{Field: "balloon.current", Value: lv.TypedParamValue{I: uint64(800)}},
		{Field: "balloon.rss", Value: lv.TypedParamValue{I: uint64(200)}},
	})
	for text, want := range map[string]int64{
		"MemAvailable: 1000 kB\n":                    400 << 10,
		"MemAvailable: 1000 kB\nSwapFree: 9000 kB\n": 1000 << 10,
		"MemAvailable: 100 kB\n":                     1,
		"HugePages_Free: 2\nHugepagesize: 2048 kB\n": 4 << 20,
	} {
		if got := parseMeminfo(text).free(untouched); got != want {
			t.Errorf("%q: got %d, want %d", text, got, want)
		}
	}
}
