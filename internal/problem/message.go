package problem

import (
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// Drivers and probes return nested errors, which quote a workload's output between these marks.
const outputBegin, outputEnd = "⟦", "⟧"

// gistLength keeps a headline with a gist within two lines of a terminal.
const gistLength = 110

func firstClause(message string) string {
	text, _, _ := strings.Cut(forestall.HideOutput(message), "\n")
	text, _, _ = strings.Cut(text, "; ")
	text, _, _ = strings.Cut(text, forestall.HiddenOutput)
	return strings.TrimRight(text, ":,( ")
}

// Gist returns the first clause of a message, without quoted output.
func Gist(message string) string {
	text := firstClause(message)
	if runes := []rune(text); len(runes) > gistLength {
		short := string(runes[:gistLength])
		return short[:max(strings.LastIndex(short, " "), len(short)/2)] + " …"
	}
	return text
}

// Lead returns the first n parts of a nested message.
func Lead(message string, n int) string {
	parts := strings.Split(Gist(message), ": ")
	return strings.Join(parts[:min(n, len(parts))], ": ")
}

// Wrapped returns the gist of the message that another one wraps. If that is too long, it returns the innermost part.
func Wrapped(message string) string {
	_, wrapped, _ := strings.Cut(message, ": ")
	if clause := firstClause(wrapped); len(clause) > gistLength {
		parts := strings.Split(clause, ": ")
		wrapped = parts[len(parts)-1]
	}
	return Gist(wrapped)
}

// Exit returns how a process ended according to a driver's message, such as "exited with status 1", or "".
func Exit(message string) string {
	message = forestall.HideOutput(message)
	if _, rest, found := strings.Cut(message, "exited with status "); found {
		return "exited with status " + rest[:len(rest)-len(strings.TrimLeft(rest, "0123456789"))]
	}
	if _, rest, found := strings.Cut(message, "ended by signal "); found {
		signal, _, _ := strings.Cut(rest, " ")
		return "was killed by signal " + signal
	}
	return ""
}

// Output returns the last output that the detail of p quotes, with its marks. An error page is left out, because
// its first characters tell nothing.
func (p Problem) Output() string {
	begin := strings.LastIndex(p.Detail, outputBegin)
	if begin < 0 {
		return ""
	}
	text, _, _ := strings.Cut(p.Detail[begin+len(outputBegin):], outputEnd)
	if text == "" || strings.HasPrefix(text, "<") {
		return ""
	}
	return outputBegin + text + outputEnd
}
