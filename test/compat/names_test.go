//go:build smoke

package compat

import (
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// nameKinds lists the kinds of names that a release's record holds.
var nameKinds = []struct {
	name string
	list func(t *testing.T, root string) []string
	// samples must be in each record, which shows that list works.
	samples []string
}{
	{"route", routes, []string{"get /v1/groups"}},
	{"daemon-flag", daemonFlags, []string{"cmd/server -lost", "cmd/agent -config"}},
	{"key", keys, []string{"server Config.DataDir data_dir", ". GroupSpec.Home home"}},
	{"metric", metrics, []string{"forestall_alert", "forestall_raft_commit_seconds"}},
	{"command", func(t *testing.T, root string) []string { return commands(t, root) }, []string{"group switchover --reason", "status -o"}},
}

func TestReleasedNamesStillExist(t *testing.T) {
	if isHiddenFlag(t, "status --no-such-flag") {
		t.Fatal("an unknown flag counts as accepted")
	}
	for _, kind := range nameKinds {
		t.Run(kind.name, func(t *testing.T) {
			now := kind.list(t, checkout(t))
			eachRelease(t, func(t *testing.T, record string) {
				before := recordedNames(t, record, kind.name)
				for _, name := range kind.samples {
					if !slices.Contains(before, name) {
						t.Errorf("%q not found among the release's names: %q", name, before)
					}
				}
				for _, name := range before {
					if !slices.Contains(now, name) && (kind.name != "command" || !isHiddenFlag(t, name)) {
						t.Errorf("%q was removed or renamed", name)
					}
				}
				t.Logf("%d names checked", len(before))
			})
		})
	}
}

// isHiddenFlag reports whether the CLI accepts a flag that its help omits. With --help first, the
// command does not run.
func isHiddenFlag(t *testing.T, name string) bool {
	if !strings.Contains(name, " -") {
		return false
	}
	args := strings.Fields(strings.Replace(name, " -", " --help -", 1))
	out, err := exec.CommandContext(t.Context(), filepath.Join(checkout(t), "bin/forestall"), args...).CombinedOutput()
	return err == nil || strings.Contains(string(out), "flag needs an argument")
}

// routes lists the methods and paths in the OpenAPI document.
func routes(t *testing.T, root string) (names []string) {
	data, err := os.ReadFile(filepath.Join(root, "api/openapi/openapi.json"))
	if err != nil {
		t.Fatal(err)
	}
	var document struct{ Paths map[string]map[string]any }
	if err := json.Unmarshal(data, &document); err != nil {
		t.Fatal(err)
	}
	for path, methods := range document.Paths {
		for method := range methods {
			names = append(names, method+" "+path)
		}
	}
	return names
}

var (
	commandSection = regexp.MustCompile(`(?m)^\w+ [Cc]ommands:\n(?:  .*\n)+`)
	hiddenLine     = regexp.MustCompile(`(?m)^  forestall (\S+(?: \S+)*)  `)
	commandLine    = regexp.MustCompile(`(?m)^  ([a-z-]+) `)
	flagLine       = regexp.MustCompile(`(?m)^  (?:(-\w),|   ) (--[a-z0-9-]+)`)
)

// commands lists a CLI command's flags and subcommands, recursively, from its help. It
// includes the hidden commands, which the help topic older-forms lists.
func commands(t *testing.T, root string, path ...string) []string {
	help := output(t, root, "bin/forestall", append(slices.Clone(path), "--help")...)
	command := strings.Join(path, " ")
	names := []string{command}
	for _, m := range flagLine.FindAllStringSubmatch(help, -1) {
		names = append(names, command+" "+m[2])
		if m[1] != "" {
			names = append(names, command+" "+m[1])
		}
	}
	for _, m := range commandLine.FindAllStringSubmatch(strings.Join(commandSection.FindAllString(help, -1), ""), -1) {
		names = append(names, commands(t, root, append(slices.Clone(path), m[1])...)...)
	}
	if len(path) == 0 && strings.Contains(help, "forestall older-forms") {
		for _, m := range hiddenLine.FindAllStringSubmatch(output(t, root, "bin/forestall", "help", "older-forms"), -1) {
			names = append(names, commands(t, root, strings.Fields(m[1])...)...)
		}
	}
	return names
}

var flagMethod = regexp.MustCompile(`^(String|Bool|Int|Int64|Uint|Uint64|Float64|Duration|Func|Text)?(Var)?$`)

// daemonFlags lists the flags that the server and the agent define. It reads the source
// because their usage texts are not generated from the flags.
func daemonFlags(t *testing.T, root string) (names []string) {
	inspect(t, root, func(file string, n ast.Node) {
		dir := filepath.Dir(file)
		call, ok := n.(*ast.CallExpr)
		if !ok || len(call.Args) < 3 || dir != "cmd/server" && dir != "cmd/agent" {
			return
		}
		if method, ok := call.Fun.(*ast.SelectorExpr); ok && flagMethod.MatchString(method.Sel.Name) {
			name := call.Args[0]
			if strings.HasSuffix(method.Sel.Name, "Var") {
				name = call.Args[1]
			}
			names = append(names, dir+" -"+literal(name))
		}
	})
	return names
}

// keys lists the JSON keys of exported structs, which apidiff ignores. Configuration
// files and group specs use the same keys in YAML.
func keys(t *testing.T, root string) (names []string) {
	inspect(t, root, func(file string, n ast.Node) {
		spec, ok := n.(*ast.TypeSpec)
		if !ok || !spec.Name.IsExported() {
			return
		}
		for n := range ast.Preorder(spec.Type) {
			if f, ok := n.(*ast.Field); ok && f.Tag != nil && len(f.Names) > 0 {
				key, _, _ := strings.Cut(reflect.StructTag(literal(f.Tag)).Get("json"), ",")
				names = append(names, packageName(filepath.Dir(file))+" "+spec.Name.Name+"."+f.Names[0].Name+" "+key)
			}
		}
	})
	// An alias has the keys of its target. The root's aliases come last, because their targets can be
	// aliases too.
	aliases := exportedAliases(t, root)
	slices.SortStableFunc(aliases, func(a, b alias) int { return strings.Compare(b.dir, a.dir) })
	for _, a := range aliases {
		for _, name := range names {
			if field, ok := strings.CutPrefix(name, packageName(a.targetDir)+" "+a.targetName+"."); ok {
				names = append(names, a.dir+" "+a.name+"."+field)
			}
		}
	}
	return names
}

// packageName identifies a package across releases. An internal package may move within its
// internal directory.
func packageName(dir string) string {
	if parent, _, ok := strings.Cut(dir, "internal/"); ok {
		return parent + "internal/" + filepath.Base(dir)
	}
	return dir
}

var identifier = regexp.MustCompile(`^\w+$`)

// metrics lists the metric names in the source. A scrape would miss labelled metrics
// that have no series yet. Where a helper adds a prefix, as in `Name: "forestall_raft_" +
// name`, the names are the first arguments of the calls that follow in that file.
func metrics(t *testing.T, root string) (names []string) {
	prefixes := map[string]string{}
	inspect(t, root, func(file string, n ast.Node) {
		switch n := n.(type) {
		case *ast.KeyValueExpr:
			if name := literal(n.Value); strings.HasPrefix(name, "forestall_") {
				names = append(names, name)
			} else if sum, ok := n.Value.(*ast.BinaryExpr); ok && strings.HasPrefix(literal(sum.X), "forestall_") {
				prefixes[file] = literal(sum.X)
			}
		case *ast.CallExpr:
			if len(n.Args) < 2 || !identifier.MatchString(literal(n.Args[0])) {
				return
			}
			if name := prefixes[file] + literal(n.Args[0]); strings.HasPrefix(name, "forestall_") {
				names = append(names, name)
			}
		}
	})
	return names
}

// inspect calls visit for every syntax node of the Go files below root, except tests
// and generated code.
func inspect(t *testing.T, root string, visit func(file string, n ast.Node)) {
	t.Helper()
	if parsed[root] == nil {
		parsed[root] = parseTree(t, root)
	}
	for _, path := range slices.Sorted(maps.Keys(parsed[root])) {
		for n := range ast.Preorder(parsed[root][path]) {
			visit(path, n)
		}
	}
}

// parsed caches the files of each tree by path. Parallel tests must not use it.
var parsed = map[string]map[string]*ast.File{}

func parseTree(t *testing.T, root string) map[string]*ast.File {
	files := map[string]*ast.File{}
	err := fs.WalkDir(os.DirFS(root), ".", func(path string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case e.IsDir() && slices.Contains([]string{".git", "bin", "node_modules", "testdata", "tools"}, e.Name()):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || strings.Contains(path, ".pb."):
			return nil
		}
		files[path], err = parser.ParseFile(token.NewFileSet(), filepath.Join(root, path), nil, parser.SkipObjectResolution)
		return err
	})
	check(t, err)
	return files
}

// literal returns the value of a string literal, or "" for any other expression.
func literal(e ast.Expr) string {
	if l, ok := e.(*ast.BasicLit); ok {
		if s, err := strconv.Unquote(l.Value); err == nil {
			return s
		}
	}
	return ""
}
