package forestall

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"unicode"
)

// A workload's output can contain secrets, so only the operators of its group may read it. Messages
// are nested and stored as plain text, and therefore mark the output that they quote.
const (
	outputBegin, outputEnd = "⟦", "⟧"
	// HiddenOutput replaces quoted output for viewers, and in events, alerts and the audit log.
	HiddenOutput = "[output hidden]"
)

// QuoteOutput marks text from a workload or a command for use in a message. Drivers and probes must use
// it for anything that they quote from a log, a response body, stdout or stderr. The result is one line of
// printable text.
func QuoteOutput(text string) string {
	var b strings.Builder
	for _, r := range strings.TrimSpace(text) {
		switch {
		case r == '\n':
			b.WriteString(" | ")
		case !unicode.IsGraphic(r) || strings.ContainsRune(outputBegin+outputEnd, r):
			b.WriteString(strings.Trim(strconv.QuoteRuneToASCII(r), "'"))
		default:
			b.WriteRune(r)
		}
	}
	return outputBegin + b.String() + outputEnd
}

// quotedOutput also matches a quotation whose end was cut off, and the forms of release 0.4.0 and earlier,
// which remain in stored reasons.
var quotedOutput = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`(?s)⟦[^⟧]*⟧?|\b((?:stdout|stderr|journal|output): )"(?:[^"\\]|\\.)*(?:"|\\?$)|\b(server log: )[^⟦[].*`)
})

// HideOutput replaces the output that message quotes with HiddenOutput.
func HideOutput(message string) string {
	if !strings.Contains(message, outputBegin) && !strings.Contains(message, `: "`) && !strings.Contains(message, "server log: ") {
		return message
	}
	return quotedOutput().ReplaceAllString(message, "${1}${2}"+HiddenOutput)
}

// Abridge returns the first n characters of message, and ends a quotation of output that it cuts.
func Abridge(message string, n int) string {
	short := fmt.Sprintf("%.*s", n, message)
	if strings.LastIndex(short, outputBegin) > strings.LastIndex(short, outputEnd) {
		return short + outputEnd
	}
	return short
}
