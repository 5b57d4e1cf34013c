package version

import (
	"runtime/debug"
	"testing"
)

func TestStampedVersionOverridesBuildInfo(t *testing.T) {
	const hash = "0123456789abcdef0123456789abcdef01234567"
	recorded := &debug.BuildInfo{
		Main:     debug.Module{Version: "v1.2.3"},
		Settings: []debug.BuildSetting{{Key: "vcs.revision", Value: hash}},
	}
	for _, c := range []struct {
		name, version, commit string
		info                  *debug.BuildInfo
		want                  string
	}{
		{"stamped", "v2.0.0", "fedcba9876543210", recorded, "v2.0.0 (fedcba987654)"},
		{"installed by the go command", "", "", recorded, "v1.2.3 (0123456789ab)"},
		{"plain build", "", "", &debug.BuildInfo{Main: debug.Module{Version: "(devel)"}}, "devel"},
		{"no build information", "", "", nil, "devel"},
		{"short commit", "v2.0.0", "abc", nil, "v2.0.0 (abc)"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := describe(c.version, c.commit, c.info); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}
