package postgres

import (
	"slices"
	"testing"
	"time"
)

func TestBackupDueFollowsTheSchedule(t *testing.T) {
	for name, tt := range map[string]struct {
		hoursAgo []int64
		want     time.Duration
	}{
		"first backup": {[]int64{0}, 252 * time.Hour},
		"hourly":       {[]int64{0, 1, 2, 24}, 36 * time.Hour},
		"daily":        {[]int64{0, 24, 48}, 36 * time.Hour},
		"weekdays":     {[]int64{0, 24, 96, 120}, 108 * time.Hour},
		"weekly":       {[]int64{0, 1, 168}, 250*time.Hour + 30*time.Minute},
		"old backups":  {[]int64{0, 24, 48, 96, 144, 192, 240, 288, 336, 9000}, 72 * time.Hour},
	} {
		var labels []string
		for _, hours := range tt.hoursAgo {
			labels = append(labels, "19990101-000000F_"+time.Unix(1e9-hours*3600, 0).UTC().Format("20060102-150405I"))
		}
		if got := usualInterval(labels) * 3 / 2; got != tt.want {
			t.Errorf("%s: overdue after %v, want %v", name, got, tt.want)
		}
	}
}

func TestReachableWALFollowsTimelines(t *testing.T) {
	const size = 16 << 20
	chain := walChain{sourceInfo{timeline: 3, history: []fork{{1, 0xFF*size + 100}, {2, 0x100*size + 100}}}, size}
	const a, b, c, d = "0000000100000000000000FE", "0000000200000000000000FF", "000000030000000100000000", "000000030000000100000001"
	const abandoned = "0000000100000000000000FF"
	for name, tt := range map[string]struct {
		has, files []string
		gap        string
	}{
		"complete":                  {[]string{a, b, c, d, abandoned}, []string{a, b, c, d}, ""},
		"last timeline has no file": {[]string{a, b}, []string{a, b}, ""},
		"hole":                      {[]string{a, b, d}, []string{a, b}, c},
		"only an earlier timeline":  {[]string{a, abandoned}, []string{a, abandoned}, b},
	} {
		has := archiveIndex{}
		for _, file := range tt.has {
			has[file] = true
		}
		if got := chain.reachable(has, 0xFE); !slices.Equal(got.files, tt.files) || got.gap != tt.gap {
			t.Errorf("%s: got %v and gap %q", name, got.files, got.gap)
		}
	}
}
