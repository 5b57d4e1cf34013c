package specref

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/forestall/forestall/internal/lazyregexp"
)

// The environment variables with which the loader, the C library and common runtimes load code
// or open files. Other variables are not checked, just as a program's arguments are not.
var (
	codePathVariables = strings.Fields(`PATH LD_LIBRARY_PATH LD_ORIGIN_PATH GCONV_PATH BASH_ENV ZDOTDIR CLASSPATH JAVA_HOME
		PYTHONPATH PYTHONHOME PYTHONSTARTUP PYTHONUSERBASE PYTHONPYCACHEPREFIX PERL5LIB PERLLIB RUBYLIB GEM_HOME GEM_PATH BUNDLE_GEMFILE
		NODE_PATH LUA_PATH LUA_CPATH PHPRC PHP_INI_SCAN_DIR OPENSSL_CONF OPENSSL_MODULES OPENSSL_ENGINES SASL_PATH
		DOTNET_STARTUP_HOOKS CORECLR_PROFILER_PATH ERL_LIBS`)
	scriptVariables = strings.Fields("PS4 PERL5DB LUA_INIT")
	optionVariables = strings.Fields("JAVA_TOOL_OPTIONS _JAVA_OPTIONS JDK_JAVA_OPTIONS JAVA_OPTS NODE_OPTIONS PERL5OPT RUBYOPT")
	fileVariables   = strings.Fields(`HOME TMPDIR TZDIR LOCPATH NLSPATH HOSTALIASES MALLOC_TRACE LD_DEBUG_OUTPUT LD_PROFILE_OUTPUT
		SSL_CERT_FILE SSL_CERT_DIR SSLKEYLOGFILE NODE_EXTRA_CA_CERTS KRB5_CONFIG KRB5_KTNAME PGPASSFILE PGSERVICEFILE PGSSLKEY
		XDG_CONFIG_HOME XDG_DATA_HOME XDG_CACHE_HOME`)

	runsScript = lazyregexp.New(`^-XX:On\w*Error=|jdwp|^--inspect|^-[Mm]|^-dt?(:|$)`)
	loadsCode  = lazyregexp.New(`^(?:-javaagent:|-agentpath:|-Xbootclasspath[^:]*:|-Djava\.(?:library|class)\.path=|-XX:(?:Flags|VMOptionsFile)=|@|` +
		`(?:--require|--import|--(?:experimental[-_])?loader|--(?:class|module|upgrade-module)-path|-classpath|-cp)(?:=|$)|-[Ir])(.*)`)
)

// variable adds the references in one NAME=VALUE entry of a process's environment.
func (l *list) variable(field, entry string) {
	name, value, _ := strings.Cut(entry, "=")
	switch {
	case value == "":
	case strings.HasPrefix(name, "BASH_FUNC_"), slices.Contains(scriptVariables, name):
		l.add(Program, field, shell)
	case slices.Contains(codePathVariables, name):
		for dir := range strings.SplitSeq(strings.ReplaceAll(value, ";", ":"), ":") { // an empty entry means the working directory
			if name != "PATH" || !slices.Contains(filepath.SplitList(os.Getenv("PATH")), dir) { // the process inherits the agent's PATH by default
				l.code(field, dir)
			}
		}
	case slices.Contains(fileVariables, name):
		for _, path := range split(value, ":") {
			l.data(field, relativeToData(path))
		}
	case strings.HasPrefix(name, "LD_"):
		for _, library := range split(value, ": ") {
			if strings.ContainsAny(library, "/$") { // otherwise the loader searches its path
				l.code(field, library)
			}
		}
	case slices.Contains(optionVariables, name):
		l.runtimeOptions(field, strings.Fields(strings.NewReplacer(`"`, "", "'", "", `\`, "").Replace(value)))
	}
}

// relativeToData turns a path below ${data}, which is the working directory, into a relative
// path.
func relativeToData(path string) string {
	if rest, ok := strings.CutPrefix(path+"/", "${data}/"); ok {
		return "./" + rest
	}
	return path
}

func (l *list) runtimeOptions(field string, options []string) {
	for i := 0; i < len(options); i++ {
		switch m := loadsCode.FindStringSubmatch(options[i]); {
		case runsScript.MatchString(options[i]):
			l.add(Program, field, shell)
		case m == nil:
			if !strings.Contains(options[i], "://") {
				l.paths(field, strings.ReplaceAll(options[i], ":/", "=/"))
			}
		default:
			paths, _, _ := strings.Cut(m[1], "=") // the text after = holds the arguments of a Java agent
			if paths == "" && i+1 < len(options) {
				i++
				paths = options[i]
			}
			for path := range strings.SplitSeq(paths, ":") {
				l.code(field, path)
			}
		}
	}
}

var envFileLine = lazyregexp.New(`(?m)^\W*?(?:export\s+)?(\w+)[ \t]*=[ \t]*["']?(.*?)["']?\s*$`)

// envFile returns a parser for the file of NAME=VALUE lines that field names.
func envFile(field string) func(l *list, dir, text string) {
	return func(l *list, _, text string) {
		for _, m := range envFileLine.FindAllStringSubmatch(text, -1) {
			if !strings.HasPrefix(strings.TrimSpace(m[0]), "#") {
				l.variable(field, m[1]+"="+m[2])
			}
		}
	}
}
