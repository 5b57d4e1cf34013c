//go:build smoke

package compat

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// apidiff does not follow an alias into another package, so it reports each use of a renamed or
// moved type as a change. This file recognizes those reports, and compares moved types itself.

// alias is an exported type alias in a package that users can import.
type alias struct {
	dir, name             string
	targetDir, targetName string
}

func exportedAliases(t *testing.T, root string) (all []alias) {
	t.Helper()
	err := fs.WalkDir(os.DirFS(root), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && (d.Name() == "internal" || d.Name() == "testdata" || d.Name() == "node_modules" || name == "bin"):
			return fs.SkipDir
		case !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, name), nil, parser.SkipObjectResolution)
		if err == nil {
			all = append(all, aliasesIn(path.Dir(name), file)...)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func aliasesIn(dir string, file *ast.File) (all []alias) {
	imported := map[string]string{}
	for _, spec := range file.Imports {
		full, _ := strconv.Unquote(spec.Path.Value)
		if own, ok := strings.CutPrefix(full, module+"/"); ok {
			imported[path.Base(own)] = own
		}
	}
	for n := range ast.Preorder(file) {
		spec, ok := n.(*ast.TypeSpec)
		if !ok || !spec.Assign.IsValid() || !spec.Name.IsExported() {
			continue
		}
		switch target := spec.Type.(type) {
		case *ast.Ident:
			all = append(all, alias{dir, spec.Name.Name, dir, target.Name})
		case *ast.SelectorExpr:
			if targetDir := imported[fmt.Sprint(target.X)]; targetDir != "" {
				all = append(all, alias{dir, spec.Name.Name, targetDir, target.Sel.Name})
			}
		}
	}
	return all
}

var (
	typeChange = regexp.MustCompile(`^- [^:]+: changed from (.*) to (.*)$`)
	ownPackage = regexp.MustCompile(regexp.QuoteMeta(module) + `[\w/-]*\.`)
	word       = regexp.MustCompile(`\w+`)
)

// onlyRenames reports whether the two types in a report differ only in aliases, and in the paths
// of this module's packages.
func onlyRenames(report string, aliases []alias) bool {
	types := typeChange.FindStringSubmatch(report)
	if types == nil {
		return false
	}
	before, after := ownPackage.ReplaceAllString(types[1], ""), ownPackage.ReplaceAllString(types[2], "")
	if word.ReplaceAllString(before, "_") != word.ReplaceAllString(after, "_") {
		return false
	}
	renamed := map[[2]string]bool{}
	for _, a := range aliases {
		renamed[[2]string{a.name, a.targetName}] = true
	}
	current := word.FindAllString(after, -1)
	for i, name := range word.FindAllString(before, -1) {
		if name != current[i] && !renamed[[2]string{name, current[i]}] {
			return false
		}
	}
	return true
}

// move is a set of types that one package now declares as aliases of another's.
type move struct {
	dir      string
	aliases  []alias
	exported string // apidiff's file of the new package, with the types under their released names
}

// exportMovedTypes returns the moves among aliases.
func exportMovedTypes(t *testing.T, apidiff, current string, aliases []alias) (moves []move) {
	byDirs := map[[2]string][]alias{}
	for _, a := range aliases {
		if a.dir != a.targetDir {
			byDirs[[2]string{a.dir, a.targetDir}] = append(byDirs[[2]string{a.dir, a.targetDir}], a)
		}
	}
	for dirs, moved := range byDirs {
		// An overlay gives the types their released names in the new package.
		source := "package " + path.Base(dirs[1]) + "\n"
		for _, a := range moved {
			if a.name != a.targetName {
				source += fmt.Sprintf("type %s = %s\n", a.name, a.targetName)
			}
		}
		temp := t.TempDir()
		names, overlay, exported := filepath.Join(temp, "names.go"), filepath.Join(temp, "overlay.json"), filepath.Join(temp, "current.api")
		replace, err := json.Marshal(map[string]any{"Replace": map[string]string{filepath.Join(current, dirs[1], "released_names.go"): names}})
		if err := errors.Join(err, os.WriteFile(names, []byte(source), 0o600), os.WriteFile(overlay, replace, 0o600)); err != nil {
			t.Fatal(err)
		}
		output(t, current, "env", "GOFLAGS="+os.Getenv("GOFLAGS")+" -overlay="+overlay, apidiff, "-w", exported, "./"+dirs[1])
		moves = append(moves, move{dirs[0], moved, exported})
	}
	return moves
}

// compare returns apidiff's reports about the fields and methods of the moved types. The root
// package has moved as a whole, so all of its reports count, including the values of constants.
func (m move) compare(t *testing.T, apidiff, releasedModule string) (reports []string) {
	var released string
	if target := m.aliases[0].targetDir; m.dir == "." || strings.Contains(target, "internal/") {
		released = extractPackage(t, releasedModule, target) // it is recorded only if the release has the move too
	}
	if released == "" {
		released = extractPackage(t, releasedModule, m.dir)
	}
	if released == "" {
		return nil
	}
	for report := range strings.Lines(output(t, ".", apidiff, "-allow-internal", "-incompatible", released, m.exported)) {
		subject := word.FindString(report)
		if m.dir == "." || slices.ContainsFunc(m.aliases, func(a alias) bool { return a.name == subject || a.targetName == subject }) {
			reports = append(reports, report)
		}
	}
	return reports
}

func TestOnlyRenames(t *testing.T) {
	aliases := []alias{{name: "Old", targetName: "New"}}
	for report, want := range map[string]bool{
		"- ./a.F: changed from func(" + module + ".Old) error to func(" + module + ".New) error":     true,
		"- ./a.T.F: changed from *" + module + "/internal/b.T to *" + module + "/internal/group/b.T": true,
		"- ./a.T[K, V].F: changed from func(Old) to func(New)":                                       true,
		"- ./a.F: changed from func(Old) to func(Other)":                                             false,
		"- ./a.F: changed from func(Old) to func(*New)":                                              false,
		"- ./a.F: changed from func(Old) to func(New, int)":                                          false,
		"- ./a.T.F: changed from math/rand.Source to math/rand/v2.Source":                            false,
		"- ./a.C: value changed from 1 to 1":                                                         false,
		"- ./a.Old: removed":                                                                         false,
	} {
		if got := onlyRenames(report, aliases); got != want {
			t.Errorf("%s: got %t", report, got)
		}
	}
}
