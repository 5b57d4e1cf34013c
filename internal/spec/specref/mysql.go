package specref

import (
	"net"
	"strings"

	"github.com/forestall/forestall/internal/lazyregexp"
	"github.com/forestall/forestall/internal/net/netallow"
)

var mysqlPath = lazyregexp.New(`(file|filename|dir|directory|directories|path|socket|_priv|ssl_(ca|cert|crl|key))$`)

// mysqlSetting adds the references in one server option. The driver rejects abbreviated names.
func (l *list) mysqlSetting(field, name, value string) {
	switch name = strings.ReplaceAll(strings.ToLower(name), "-", "_"); {
	case value == "":
	case strings.HasSuffix(name, "plugin_dir"):
		l.code(field, value)
	case strings.HasSuffix(name, "_port") && !strings.HasSuffix(name, "report_port") && value != "0":
		l.add(Listen, field, net.JoinHostPort(netallow.Any, value))
	case strings.HasSuffix(name, "_address"), strings.HasSuffix(name, "mysqlx") && !strings.EqualFold(value, "off") && value != "0":
		l.add(Listen, field, net.JoinHostPort(netallow.Any, netallow.Any))
	case mysqlPath.MatchString(name):
		for _, path := range split(value, ":;") {
			l.data(field, path)
		}
	default:
		l.paths(field, value)
	}
}
