package culprit

import (
	"strconv"
	"strings"
)

// OnHost starts the last part of an alert's summary, whose culprits may belong to any group. The API
// removes that part for roles that are limited to groups.
const OnHost = ". Culprits on the host: "

// Affects starts the part of a host's alert that names groups. The API removes it as it does OnHost.
const Affects = ". It affects "

// CleanName returns a name as printable UTF-8 of at most 200 bytes. A long one loses its middle.
func CleanName(name string) string {
	const longest, gap = 200, "..."
	if half := (longest - len(gap)) / 2; len(name) > longest {
		name = name[:half] + gap + name[len(name)-half:]
	}
	return strings.Map(func(r rune) rune {
		if !strconv.IsPrint(r) {
			return '?'
		}
		return r
	}, strings.ToValidUTF8(name, "?"))
}
