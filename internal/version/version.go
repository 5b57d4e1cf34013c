// Package version reports the build version. Compatibility between releases is handled
// by package server/fsm.
package version

import "runtime/debug"

// Set by the linker, see LDFLAGS in the Makefile; empty in a plain `go build`
// or `go install module@version`.
var (
	version string // of git describe: v1.2.3, or v1.2.3-4-gabcdef0-dirty
	commit  string // full hash
)

// String returns the version and, where known, the commit in parentheses, such
// as "v1.2.3 (0123456789ab)". It is never empty and never changes within a
// process, so any goroutine may call it.
func String() string {
	info, _ := debug.ReadBuildInfo()
	return describe(version, commit, info)
}

// describe formats the version and commit. It prefers the values set by the linker to the
// build information in info, which may be nil.
func describe(version, commit string, info *debug.BuildInfo) string {
	if info != nil {
		if version == "" {
			version = info.Main.Version
		}
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" && commit == "" {
				commit = s.Value
			}
		}
	}
	if version == "" || version == "(devel)" {
		version = "devel"
	}
	if commit == "" {
		return version
	}
	return version + " (" + commit[:min(len(commit), 12)] + ")"
}
