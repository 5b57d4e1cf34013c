package format

import (
	"fmt"
	"io"
	"strings"
	"unicode/utf8"
)

// lineWidth is the number of columns at which WrappedFacts breaks lines.
const lineWidth = 100

// WrappedFacts is like Facts, but continues a long value on further lines.
func WrappedFacts(w io.Writer, pairs ...string) {
	indent := 0
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			indent = max(indent, len(pairs[i])+2)
		}
	}
	var wrapped []string
	for i := 0; i+1 < len(pairs); i += 2 {
		name, line := pairs[i], ""
		for word := range strings.FieldsSeq(pairs[i+1]) {
			if line != "" && indent+utf8.RuneCountInString(line+" "+word) > lineWidth {
				wrapped = append(wrapped, name, line)
				name, line = "", ""
			}
			line += If(line != "", " ") + word
		}
		wrapped = append(wrapped, name, line)
	}
	Facts(w, wrapped...)
}

// FirstFew returns at most n items, followed by a count of the omitted ones.
func FirstFew(items []string, n int) []string {
	if len(items) <= n {
		return items
	}
	return append(items[:n:n], fmt.Sprintf("and %d more", len(items)-n))
}
