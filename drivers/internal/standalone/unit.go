package standalone

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/lazyregexp"
)

const (
	unitDir = "/etc/systemd/system"
	// releasedHeader starts the files of a release. It is stored on disk and must not change.
	releasedHeader = "# Written when Forestall released this workload. It needs no part of Forestall.\n"
	// restartSettings let an operator stop a database with its own tools. The statuses are listed because
	// Debian's unit for PostgreSQL ignores how the server has exited.
	restartSettings = "Restart=on-abnormal\nRestartForceExitStatus=1 SIGKILL SIGABRT SIGSEGV SIGBUS\nRestartSec=2s\n"
)

// dropIn returns the path of the drop-in that a release adds to an existing unit. It sorts after
// those that have turned restarts off for the adoption.
func dropIn(unit string) string { return filepath.Join(unitDir, unit+".d", "zz-released.conf") }

func dropInContains(unit, text string) bool {
	content, _ := os.ReadFile(dropIn(unit)) // most units have none
	return strings.Contains(string(content), text)
}

func (s Service) workingDirectory() string {
	return "WorkingDirectory=" + escapeSpecifiers(s.Data) + "\n"
}

func (s Service) unitText() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s[Unit]\nDescription=%s (%s)\n", releasedHeader, s.Ref.Group, s.Ref.Resource)
	fmt.Fprintf(&b, "Wants=network-online.target\nAfter=network-online.target\nRequiresMountsFor=%s\nStartLimitIntervalSec=0\n\n[Service]\n", quote(s.Data))
	if s.Account.SwitchTo {
		fmt.Fprintf(&b, "User=%s\n", escapeSpecifiers(s.Account.Name))
	}
	b.WriteString(s.workingDirectory())
	if s.EnvironmentFile != "" {
		fmt.Fprintf(&b, "EnvironmentFile=%s\n", escapeSpecifiers(s.EnvironmentFile))
	} else {
		b.WriteString("Environment=LC_ALL=C.UTF-8\n")
	}
	if s.SocketDir != "" {
		fmt.Fprintf(&b, "ExecStartPre=+%s\n", CommandLine("/bin/sh", "-c", `[ -d "$0" ] || install -d -o "$1" "$0"`, s.SocketDir, s.Account.Name))
	}
	fmt.Fprintf(&b, "ExecStart=%s\n", CommandLine(s.Command...))
	if s.StopSignal != "" {
		fmt.Fprintf(&b, "KillSignal=SIG%s\nKillMode=mixed\n", s.StopSignal)
	}
	fmt.Fprintf(&b, "TimeoutStopSec=%dms\n%sOOMPolicy=continue\nTasksMax=infinity\nLimitNOFILE=65536\n", cmp.Or(s.StopTimeout, time.Hour).Milliseconds(), restartSettings)
	if s.Role == Active { // a service is not expected to exit at all
		b.WriteString("Restart=always\n")
	}
	for _, line := range s.Settings {
		b.WriteString(line + "\n")
	}
	return b.String() + "\n[Install]\nWantedBy=multi-user.target\n"
}

func escapeSpecifiers(text string) string { return strings.ReplaceAll(text, "%", "%%") }

var plainWord = lazyregexp.New(`^[\w/.,:=@+-]+$`)

// quote returns text as one word of a unit's setting.
func quote(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	var b strings.Builder
	for _, c := range []byte(escapeSpecifiers(text)) {
		switch {
		case c == '\'' || c == '\\':
			b.Write([]byte{'\\', c})
		case c < ' ' || c > '~':
			fmt.Fprintf(&b, `\x%02x`, c)
		default:
			b.WriteByte(c)
		}
	}
	return "'" + b.String() + "'"
}

// CommandLine returns the value of a setting such as ExecStart that runs exactly args.
func CommandLine(args ...string) string {
	words := make([]string, len(args))
	for i, arg := range args {
		if i > 0 { // systemd expands no variable in the program's path
			arg = strings.ReplaceAll(arg, "$", "$$")
		}
		words[i] = quote(arg)
	}
	return strings.Join(words, " ")
}

// ShellWords quotes args for a shell.
func ShellWords(args ...string) string {
	words := make([]string, len(args))
	for i, arg := range args {
		if words[i] = arg; !plainWord.MatchString(arg) {
			words[i] = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		}
	}
	return strings.Join(words, " ")
}

var environmentEscapes = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "$", `\$`, "`", "\\`")

// WriteEnvironment writes NAME=VALUE pairs to a private file that both systemd and a shell can read.
func WriteEnvironment(path string, pairs []string) error {
	var b strings.Builder
	for _, pair := range pairs {
		name, value, _ := strings.Cut(pair, "=")
		fmt.Fprintf(&b, "%s=\"%s\"\n", name, environmentEscapes.Replace(value))
	}
	return durable.WriteFile(path, []byte(b.String()), 0o600)
}
