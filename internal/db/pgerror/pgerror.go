// Package pgerror interprets the fields of PostgreSQL's errors.
package pgerror

import (
	"slices"
	"strings"
)

// storageCode lists the server's source files that open data files and check no SQL privilege.
var storageCode = []string{"md.c", "fd.c", "relmapper.c", "relcache.c", "slru.c"}

// ConcernsFiles reports whether an error that looks like a client's mistake comes from the server's own files: it
// may not open one, or a database's directory is missing. It works with any lc_messages.
func ConcernsFiles(sqlState, sourceFile, detail string) bool {
	const insufficientPrivilege, unknownDatabase = "42501", "3D000"
	return sqlState == insufficientPrivilege && slices.Contains(storageCode, sourceFile) ||
		sqlState == unknownDatabase && (strings.Contains(detail, "base/") || strings.Contains(detail, "pg_tblspc/"))
}
