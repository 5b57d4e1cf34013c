package specref

import (
	"cmp"
	"net"
	"path/filepath"
	"strings"

	"github.com/forestall/forestall/internal/lazyregexp"
	"github.com/forestall/forestall/internal/net/netallow"
)

// Patterns for the names of settings, including those of extensions and future versions.
var (
	pathSetting = lazyregexp.New(`(file|dir|directory|directories|path|location)$`)
	codeSetting = lazyregexp.New(`(dynamic_library_path|extension_control_path|extension_destdir|libjvm_location|classpath|module_path)$`)
	textSetting = lazyregexp.New(`^(log_line_prefix|search_path|syslog_ident|event_source)$`)
)

// postgresSetting adds the references in one postgresql.conf setting. dir is the directory of
// the included file that contains the setting, if any.
func (l *list) postgresSetting(field, dir, name, value string) {
	switch name = strings.ToLower(name); {
	case value == "", textSetting.MatchString(name):
	case strings.HasSuffix(name, "_command"), name == "plperl.on_init", name == "plperl.on_plperlu_init", name == "pljava.vmoptions":
		l.add(Program, field, shell)
	case name == "include", name == "include_if_exists", name == "include_dir":
		l.include(field, relativeTo(dir, value), func(l *list, dir, text string) {
			for _, m := range confLine.FindAllStringSubmatch(text, -1) {
				l.postgresSetting(field, dir, m[1], strings.ReplaceAll(m[2]+m[3], "''", "'"))
			}
		})
	case dir != "" && strings.Contains(value, `\`) && pathSetting.MatchString(name):
		l.add(File, field, "./"+value) // an escape sequence hides the path
	case codeSetting.MatchString(name):
		for _, path := range split(value, ":") {
			if !inInstallation(path) {
				l.code(field, path)
			}
		}
	case strings.Contains(name, "librar"):
		for _, library := range listItem.FindAllString(value, -1) {
			if library = strings.Trim(strings.TrimSpace(library), `"`); strings.Contains(library, "/") && !inInstallation(library) {
				l.code(field, library)
			}
		}
	case name == "jit_provider":
		if strings.Contains(value, "/") {
			l.code(field, "$libdir/"+value)
		}
	case strings.HasSuffix(name, "log_filename"):
		// PostgreSQL expands the % escapes in the file name and appends it to log_directory.
		if strings.Contains(value, "/") {
			l.add(File, field, "$log_directory/"+value)
		}
	case strings.HasSuffix(name, "log_directory") && filepath.Clean(value) == ".":
		l.add(File, field, value) // a log could replace postgresql.auto.conf
	case strings.HasSuffix(name, "directories"):
		for _, path := range split(value, `, "`) {
			l.data(field, path)
		}
	case pathSetting.MatchString(name):
		l.data(field, strings.TrimPrefix(value, "FILE:")) // strip the type prefix of a Kerberos keytab
	case strings.HasSuffix(name, ".host") && !strings.HasPrefix(value, "/"):
		l.workloadAddress(Connect, field, net.JoinHostPort(value, netallow.Any))
	case strings.HasSuffix(name, "conninfo"), strings.HasSuffix(name, "_dsn"):
		l.workloadAddress(Connect, field, netallow.Any+":"+netallow.Any)
	default:
		l.paths(field, value)
	}
}

var (
	confLine = lazyregexp.New(`(?m)^[ \t]*([\w.]+)[ \t]*=?[ \t]*(?:'((?:[^'\\\n]|\\.|'')*)'|([^\s#']+))`)
	listItem = lazyregexp.New(`(?:"[^"]*"|[^,"])+`)
	hbaToken = lazyregexp.New(`#.*|(?:"[^"]*"?|[^\s,"#])+`)
)

// inInstallation reports whether path is in the server's own installation.
func inInstallation(path string) bool {
	first, _, _ := strings.Cut(path, "/")
	return (first == "$libdir" || first == "$system") && !hasDotDot(path)
}

// accessRules adds the files and servers in lines of pg_hba.conf.
func (l *list) accessRules(field func(line int) string, dir string, lines []string) {
	for i := 0; i < len(lines); i++ {
		at, line := field(i), strings.TrimRight(lines[i], "\r")
		for ; strings.HasSuffix(line, `\`) && i+1 < len(lines); i++ {
			line = line[:len(line)-1] + strings.TrimRight(lines[i+1], "\r")
		}
		l.accessRule(at, dir, strings.TrimSuffix(line, `\`))
	}
}

func (l *list) accessRule(field, dir, line string) {
	nested := func(l *list, dir, text string) {
		l.accessRules(func(int) string { return field }, dir, strings.Split(text, "\n"))
	}
	options, first, ldap := map[string]string{}, "", false
	for i, token := range hbaToken.FindAllString(line, -1) {
		word := strings.ReplaceAll(token, `"`, "")
		switch name, value, isOption := strings.Cut(word, "="); {
		case token[0] == '#':
		case token[0] == '@' && len(word) > 1:
			l.include(field, relativeTo(dir, word[1:]), nested)
		case i == 0:
			first = word
		case i == 1 && strings.HasPrefix(first, "include"):
			l.include(field, relativeTo(dir, word), nested)
		case isOption:
			options[name] = value
		case i >= 3 && word == "ldap":
			ldap = true
		}
	}
	ldapPort := cmp.Or(options["ldapport"], defaultPorts[options["ldapscheme"]], defaultPorts["ldap"])
	for _, server := range split(options["ldapserver"], " \t,") {
		if _, _, err := net.SplitHostPort(server); err != nil {
			server = net.JoinHostPort(strings.Trim(server, "[]"), ldapPort)
		}
		l.workloadAddress(Connect, field, server)
	}
	if url := options["ldapurl"]; url != "" {
		host, port, _ := net.SplitHostPort(URLAddress(url))
		l.workloadAddress(Connect, field, net.JoinHostPort(cmp.Or(host, netallow.Any), port))
		if options["ldapport"]+options["ldapscheme"] != "" { // the later option applies
			l.workloadAddress(Connect, field, net.JoinHostPort(cmp.Or(host, netallow.Any), ldapPort))
		}
		for _, server := range split(options["ldapserver"], " \t,") {
			l.workloadAddress(Connect, field, net.JoinHostPort(server, port))
		}
	} else if ldap && strings.TrimSpace(options["ldapserver"]) == "" { // DNS records select the server
		l.workloadAddress(Connect, field, netallow.Any+":"+netallow.Any)
	}
	for _, server := range split(options["radiusservers"], " \t,") {
		for _, port := range split(cmp.Or(options["radiusports"], "1812"), " \t,") {
			l.workloadAddress(Connect, field, net.JoinHostPort(server, port))
		}
	}
	if service := options["pamservice"]; service != "" {
		l.add(File, field, "/etc/pam.d/"+service)
	}
}
