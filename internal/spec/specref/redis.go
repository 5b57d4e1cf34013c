package specref

import (
	"net"
	"strconv"
	"strings"

	"github.com/forestall/forestall/internal/lazyregexp"
	"github.com/forestall/forestall/internal/net/netallow"
)

var (
	redisWord   = lazyregexp.New(`(?:"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|\S)+`)
	redisEscape = lazyregexp.New(`\\x[0-9a-fA-F]{2}|\\.|["']`)
	redisPath   = lazyregexp.New(`(file|filename|dir|dirname|path|socket)$`)
)

// redisWords splits a value as redis.conf does.
func redisWords(value string) []string {
	words := redisWord.FindAllString(value, -1)
	for i, word := range words {
		words[i] = redisEscape.ReplaceAllStringFunc(word, func(s string) string {
			if n, err := strconv.ParseUint(strings.TrimPrefix(s, `\x`), 16, 8); err == nil {
				return string([]byte{byte(n)})
			}
			return s[1:]
		})
	}
	return words
}

// redisSetting adds the references in one redis.conf setting.
func (l *list) redisSetting(field, name, value string) {
	name = strings.ToLower(name)
	for i, word := range redisWords(value) {
		switch {
		case word == "", strings.HasSuffix(name, "-pass"), strings.HasSuffix(name, "-cpulist"):
		case name == "loadmodule" && i == 0:
			l.code(field, word)
		case name == "enable-module-command", name == "enable-debug-command", name == "enable-protected-configs":
			if !strings.EqualFold(word, "no") { // a client could load a module or write any file
				l.add(Program, field, shell)
			}
		case redisPath.MatchString(name), name == "include":
			l.data(field, word)
		case strings.HasSuffix(name, "-port") && !strings.Contains(name, "announce") && word != "0":
			l.add(Listen, field, net.JoinHostPort(netallow.Any, word))
		case strings.HasSuffix(name, "-bind"):
			l.workloadAddress(Listen, field, net.JoinHostPort(word, netallow.Any))
		default:
			l.paths(field, word)
		}
	}
}
