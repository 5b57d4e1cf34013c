//go:build !unix

package drivers

import "io/fs"

func diskUsage(file fs.FileInfo) int64 { return file.Size() }
