package format

import (
	"strconv"
	"strings"
	"unicode"
)

// EscapeControls makes control characters visible, except those in keep. Text from other
// users and from workloads must not control the terminal or imitate further lines.
func EscapeControls(text, keep string) string {
	var b strings.Builder
	for _, r := range text {
		if unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp, unicode.Bidi_Control) && !strings.ContainsRune(keep, r) {
			b.WriteString(strings.Trim(strconv.QuoteRuneToASCII(r), "'"))
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}
