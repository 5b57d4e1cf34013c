package monitoring

import (
	"regexp"
	"slices"
	"strings"
	"sync"
)

// tokenizer matches PromQL's comments, strings, numbers and durations, ranges, names and
// single characters.
var tokenizer = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`#.*|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|\x60[^\x60]*\x60|[\d.][\w.]*|\[[^\]]*\]|([A-Za-z_:][\w:]*)|\S`)
})

// selectors returns the series selectors of a valid PromQL expression. optional is true
// if the expression expects that some of them may match nothing. Prometheus's own parser
// would add most of that project to the agent.
func selectors(query string) (found []string, optional bool) {
	tokens := slices.DeleteFunc(tokenizer().FindAllStringSubmatch(query, -1), func(t []string) bool { return t[0][0] == '#' })
	through := func(end string) (text string) {
		for last := ""; len(tokens) > 0 && last != end; tokens = tokens[1:] {
			last = tokens[0][0]
			text += last
		}
		return text
	}
	for len(tokens) > 0 {
		name, next := tokens[0][1], ""
		if len(tokens) > 1 {
			next = strings.ToLower(tokens[1][0])
		}
		switch strings.ToLower(name) {
		case "or", "unless":
			optional = true
		case "and", "atan2", "bool", "offset", "inf", "nan":
		case "by", "without", "on", "ignoring", "group_left", "group_right":
			if next == "(" {
				through(")") // label names
				continue
			}
		default:
			if tokens[0][0] == "{" || name != "" && next == "{" {
				found = append(found, through("}"))
				continue
			}
			if name != "" && next != "(" && next != "by" && next != "without" {
				found = append(found, name)
			}
		}
		tokens = tokens[1:]
	}
	return found, optional
}
