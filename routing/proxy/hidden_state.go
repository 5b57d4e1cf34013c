package proxy

import (
	"bytes"
	"strings"
)

// lookahead limits how many bytes of a query are examined after an SQL keyword.
const lookahead = 4 << 10

// usesHiddenState reports whether query may create or use session state that the server does
// not list: a custom setting (SET app.user, set_config), a loaded library, the random seed or
// the last value of a sequence. It also searches string literals, which may be executed. When
// in doubt it returns true: that ends a session at a move, but never produces a wrong result.
func usesHiddenState(query []byte) bool {
	for i := 0; i < len(query); i++ {
		name, rest := cutName(query[i:])
		i += len(name)
		rest = rest[:min(len(rest), lookahead)]
		switch {
		case is(name, "currval"), is(name, "lastval"), is(name, "setseed"),
			is(name, "set") && setsCustom(rest),
			is(name, "set_config") && !isLocal(rest),
			is(name, "load") && loadsLibrary(query[:i-len(name)], rest):
			return true
		}
	}
	return false
}

func inName(c byte) bool {
	return c == '_' || c >= 0x80 || c >= '0' && c <= '9' || c|0x20 >= 'a' && c|0x20 <= 'z'
}

func cutName(b []byte) (name, rest []byte) {
	n := 0
	for n < len(b) && inName(b[n]) {
		n++
	}
	return b[:n], b[n:]
}

func is(b []byte, word string) bool { return len(b) == len(word) && strings.EqualFold(string(b), word) }

func begins(b []byte, prefixes ...string) bool {
	for _, p := range prefixes {
		if is(b[:min(len(b), len(p))], p) {
			return true
		}
	}
	return false
}

// setsCustom reports whether the text after SET names a dotted setting for the
// whole session.
func setsCustom(b []byte) bool {
	if begins(b, "'", `".`, ".", ",") { // the end of a literal or an identifier
		return false
	}
	name, rest := cutName(bytes.TrimSpace(b))
	rest = bytes.TrimSpace(rest)
	if is(name, "session") && !begins(rest, ".") {
		name, rest = cutName(rest)
		rest = bytes.TrimSpace(rest)
	}
	if next, _ := cutName(rest); len(name) > 0 && len(next) > 0 || is(name, "local") && begins(rest, `"`) {
		return false // SET LOCAL name, SET name TO, SET TIME ZONE
	}
	before, _, _ := bytes.Cut(rest, []byte("="))
	return bytes.IndexByte(before, '.') >= 0
}

// isLocal reports whether b, the argument list of a set_config call, ends with the literal
// true, which limits the setting to the transaction.
func isLocal(b []byte) bool {
	if b = bytes.TrimSpace(b); !begins(b, "(") {
		return false
	}
	depth, last, quote := 0, 0, byte(0)
	for i, c := range b {
		switch {
		case c == '\\':
			return false // where the literal ends depends on settings
		case quote != 0:
			if c == quote {
				quote = 0
			}
		case c == '\'' || c == '"':
			quote = c
		case begins(b[i:], "--", "/*"), c == '$' && (i+1 == len(b) || b[i+1] < '0' || b[i+1] > '9'):
			return false // a comment or dollar quoting
		case c == '(':
			depth++
		case c == ',' && depth == 1:
			last = i + 1
		case c == ')':
			if depth--; depth == 0 {
				return is(bytes.TrimSpace(b[last:i]), "true")
			}
		}
	}
	return false
}

// loadsLibrary reports whether the word LOAD in a query may be an SQL LOAD command, that is,
// followed by a file name. before and after are the text around the word.
func loadsLibrary(before, after []byte) bool {
	if bytes.HasSuffix(before, []byte("'")) && begins(after, "'") && !begins(after, "''") {
		return false // the literal 'load'
	}
	return begins(bytes.TrimSpace(after), "'", "e'", "u&'", "$", "%l", "%s", "/*", "--")
}
