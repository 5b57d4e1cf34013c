package postgres

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// localMark is the trailing comment by which an operator keeps a setting or an access
// rule on one host only.
const localMark = "# forestall: local"

// maxIncludeDepth is PostgreSQL's limit on nested include directives.
const maxIncludeDepth = 10

func markedLocal(line string) bool { return strings.HasSuffix(strings.TrimSpace(line), localMark) }

// confTree is a file in postgresql.conf syntax with all the files that it includes,
// except Forestall's own.
type confTree struct {
	root    string
	lines   map[string][]string // by path
	entries []confEntry         // in the order in which PostgreSQL reads them
}

// confEntry is one assignment in a confTree.
type confEntry struct {
	name, value string // name is in lower case
	path        string
	line        int // index into confTree.lines[path]
}

var (
	confLine   = regexp.MustCompile(`^\s*([\pL_][\pL\d_.]*)(?:\s*=\s*|\s+|\b)('(?:[^'\\]|\\.|'')*'|[^\s'#=]+)\s*(?:#.*)?$`)
	confEscape = regexp.MustCompile(`''|\\[0-7]{1,3}|\\.`)
)

// parseConfLine parses one line of postgresql.conf. name is empty for a blank line or
// a comment; ok is false for a syntax error.
func parseConfLine(line string) (name, value string, ok bool) {
	if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
		return "", "", true
	}
	m := confLine.FindStringSubmatch(line)
	if m == nil {
		return "", "", false
	}
	if value = m[2]; value[0] == '\'' {
		value = confEscape.ReplaceAllStringFunc(value[1:len(value)-1], func(s string) string {
			if n, err := strconv.ParseUint(s[1:], 8, 16); err == nil {
				return string([]byte{byte(n)})
			}
			if i := strings.IndexByte("bfnrt", s[1]); i >= 0 {
				return "\b\f\n\r\t"[i : i+1]
			}
			return s[1:]
		})
	}
	return strings.ToLower(m[1]), value, true
}

// assignment formats one line of postgresql.conf.
func assignment(name, value string) string {
	return name + " = " + strings.ReplaceAll(setting(value), "\n", `\n`) + "\n"
}

// inDir resolves a path that is either absolute or relative to dir.
func inDir(dir, path string) string {
	if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(dir, path)
}

func isInclude(name string) bool {
	return name == "include" || name == "include_if_exists" || name == "include_dir"
}

// includedFiles lists the files that an include directive refers to. from is the file that
// contains the directive.
func includedFiles(from, directive, argument string) ([]string, error) {
	path := inDir(filepath.Dir(from), argument)
	if directive != "include_dir" {
		if _, err := os.Stat(path); err != nil && directive == "include_if_exists" {
			return nil, nil
		}
		return []string{path}, nil
	}
	entries, err := os.ReadDir(path)
	var files []string
	for _, e := range entries {
		if name := e.Name(); !e.IsDir() && name[0] != '.' && strings.HasSuffix(name, ".conf") {
			files = append(files, filepath.Join(path, name))
		}
	}
	return files, err
}

// readNested reads a file at the given include depth. A missing top-level file is empty.
func readNested(path string, depth int) (string, error) {
	if depth > maxIncludeDepth {
		return "", fmt.Errorf("%s: includes are nested more than %d levels deep", path, maxIncludeDepth)
	}
	b, err := os.ReadFile(path)
	if depth == 0 && errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return string(b), err
}

// readConf reads a configuration file and the files that it includes.
func readConf(path string) (confTree, error) {
	t := confTree{root: path, lines: map[string][]string{}}
	err := t.read(path, 0)
	return t, err
}

func (t *confTree) read(path string, depth int) error {
	text, err := readNested(path, depth)
	if err != nil {
		return err
	}
	t.lines[path] = slices.Collect(strings.Lines(text))
	for i, line := range t.lines[path] {
		switch name, value, ok := parseConfLine(line); {
		case !ok:
			return fmt.Errorf("%s line %d: syntax error", path, i+1)
		case name == "" || strings.HasSuffix(line, ourMark):
		case !isInclude(name):
			t.entries = append(t.entries, confEntry{name, value, path, i})
		default:
			files, err := includedFiles(path, name, value)
			if err != nil {
				return err
			}
			for _, file := range files {
				if err := t.read(file, depth+1); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// values returns the last value of each setting.
func (t confTree) values() map[string]string {
	out := map[string]string{}
	for _, e := range t.entries {
		out[e.name] = e.value
	}
	return out
}

// marked lists the settings that carry localMark.
func (t confTree) marked() (names []string) {
	for _, e := range t.entries {
		if markedLocal(t.lines[e.path][e.line]) {
			names = append(names, e.name)
		}
	}
	return names
}

// rewrite returns the smallest file edits that give the configuration exactly the settings in
// want. A changed setting is edited where it is defined. A new setting goes to the top of the
// root file, so that any line that an operator adds later overrides it.
func (t confTree) rewrite(want map[string]string) []change {
	edited := map[string][]string{}
	for path, lines := range t.lines {
		edited[path] = slices.Clone(lines)
	}
	defined := map[string]bool{}
	for _, e := range slices.Backward(t.entries) {
		switch value, wanted := want[e.name]; {
		case !wanted:
			edited[e.path][e.line] = ""
		case !defined[e.name] && value != e.value:
			edited[e.path][e.line] = assignment(e.name, value)
		}
		defined[e.name] = true
	}
	var added []string
	for _, name := range slices.Sorted(maps.Keys(want)) {
		if !defined[name] {
			added = append(added, assignment(name, want[name]))
		}
	}
	edited[t.root] = append(added, edited[t.root]...)
	var out []change
	for _, path := range slices.Sorted(maps.Keys(edited)) {
		if c := (change{path, strings.Join(t.lines[path], ""), strings.Join(edited[path], "")}); c.before != c.after {
			out = append(out, c)
		}
	}
	return out
}
