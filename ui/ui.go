// Package ui embeds the built web UI. "make build" compiles the TypeScript sources in
// this directory first. After a plain "go build" in a fresh clone there are no files,
// and the server explains how to get them.
package ui

import (
	"embed"
	"io/fs"
)

//go:embed all:dist
var dist embed.FS

// Files returns index.html and the assets directory.
func Files() fs.FS {
	files, _ := fs.Sub(dist, "dist/app") // fails only for an invalid path
	return files
}
