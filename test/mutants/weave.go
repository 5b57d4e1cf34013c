package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// mutantVariable is the environment variable that enables a mutant in a test binary.
const mutantVariable = "FORESTALL_MUTANT"

// switches is the file that is added to each package with mutants.
const switches = `package %s

import (
	"os"
	"strconv"
)

var mutantOn, _ = strconv.Atoi(os.Getenv("` + mutantVariable + `"))

func orMutant[T any](is T, n int, other T) T {
	if mutantOn == n {
		return other
	}
	return is
}

var _ = orMutant[int]
`

// Weave writes sources that contain all mutants, and a build overlay for them, under
// dir. Tests are thus compiled only once. Setting an environment variable to i+1
// enables mutant i: the affected function then dispatches to a mutated copy of itself.
func Weave(root, dir string, all []Mutant) (overlay string, err error) {
	replace := map[string]string{}
	put := func(name, text string) error {
		to := filepath.Join(dir, strings.ReplaceAll(name, "/", "_"))
		replace[filepath.Join(root, name)] = to
		if old, err := os.ReadFile(to); err == nil && string(old) == text { // keep the file's modification time, so that nothing is rebuilt
			return nil
		}
		return os.WriteFile(to, []byte(text), 0o644)
	}
	files := map[string]map[int]Mutant{}
	for i, m := range all {
		if files[m.File] == nil {
			files[m.File] = map[int]Mutant{}
		}
		files[m.File][i+1] = m
	}
	for name, some := range files {
		src, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			return "", err
		}
		pkg, text, err := weave(name, src, some)
		if err != nil {
			return "", err
		}
		if err := put(name, text); err != nil {
			return "", err
		}
		if err := put(filepath.Dir(name)+"/mutants.go", fmt.Sprintf(switches, pkg)); err != nil {
			return "", err
		}
	}
	overlay = filepath.Join(dir, "overlay.json")
	text, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	return overlay, os.WriteFile(overlay, text, 0o644)
}

// edit replaces bytes of a source.
type edit struct {
	from, to int
	text     string
}

func apply(src string, edits ...edit) string {
	slices.SortStableFunc(edits, func(a, b edit) int { return cmp.Compare(b.from, a.from) })
	for _, e := range edits {
		src = src[:e.from] + e.text + src[e.to:]
	}
	return src
}

// weave returns the package name and the source of a file with the given mutants, which are
// keyed by number.
func weave(name string, src []byte, some map[int]Mutant) (pkg, text string, err error) {
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, name, src, parser.SkipObjectResolution)
	if err != nil {
		return "", "", err
	}
	at := func(p token.Pos) int { return fset.Position(p).Offset }
	within := func(n ast.Node, m Mutant) bool { return at(n.Pos()) <= m.from && m.to <= at(n.End()) }
	var edits []edit
	var copies strings.Builder
	ways := map[*ast.FuncDecl]string{}
	numbers := make([]int, 0, len(some))
	for n := range some {
		numbers = append(numbers, n)
	}
	slices.Sort(numbers)
	for _, n := range numbers {
		m := some[n]
		i := slices.IndexFunc(file.Decls, func(d ast.Decl) bool { return within(d, m) })
		if i < 0 {
			return "", "", fmt.Errorf("%s: the mutant is not inside a function or variable", m.ID)
		}
		switch d := file.Decls[i].(type) {
		case *ast.FuncDecl:
			begin, end := at(d.Pos()), at(d.End())
			other := fmt.Sprintf("%s_%d", d.Name.Name, n)
			copies.WriteString("\n\n" + apply(string(src[begin:end]),
				edit{m.from - begin, m.to - begin, m.text},
				edit{at(d.Name.Pos()) - begin, at(d.Name.End()) - begin, other}))
			ways[d] += fmt.Sprintf("case %d: %s; ", n, call(d, other))
		case *ast.GenDecl:
			done := false
			for _, s := range d.Specs {
				v, ok := s.(*ast.ValueSpec)
				if !ok || d.Tok != token.VAR || len(v.Values) != 1 || !within(v.Values[0], m) {
					continue
				}
				begin, end := at(v.Values[0].Pos()), at(v.Values[0].End())
				edits = append(edits, edit{begin, begin, "orMutant("},
					edit{end, end, fmt.Sprintf(", %d, %s)", n, apply(string(src[begin:end]), edit{m.from - begin, m.to - begin, m.text}))})
				done = true
			}
			if !done {
				return "", "", fmt.Errorf("%s: constants and types cannot be mutated; mutate a use instead", m.ID)
			}
		}
	}
	for d, way := range ways {
		edits = append(edits, named(d, at)...)
		edits = append(edits, edit{at(d.Body.Lbrace) + 1, at(d.Body.Lbrace) + 1, " switch mutantOn { " + way + "}; "})
	}
	return file.Name.Name, apply(string(src), edits...) + copies.String() + "\n", nil
}

// parameter returns the name of parameter i, and generates one if it is unnamed.
func parameter(n *ast.Ident, i int) string {
	if n == nil || n.Name == "_" {
		return fmt.Sprintf("mutant%d", i)
	}
	return n.Name
}

// parameters calls f for each parameter, starting with the receiver.
func parameters(d *ast.FuncDecl, f func(i int, field *ast.Field, name *ast.Ident)) {
	i := 0
	for _, list := range []*ast.FieldList{d.Recv, d.Type.Params} {
		if list == nil {
			continue
		}
		for _, field := range list.List {
			if len(field.Names) == 0 {
				f(i, field, nil)
				i++
			}
			for _, n := range field.Names {
				f(i, field, n)
				i++
			}
		}
	}
}

// named returns the edits that name the unnamed parameters.
func named(d *ast.FuncDecl, at func(token.Pos) int) (edits []edit) {
	parameters(d, func(i int, field *ast.Field, n *ast.Ident) {
		switch {
		case n == nil:
			edits = append(edits, edit{at(field.Type.Pos()), at(field.Type.Pos()), parameter(n, i) + " "})
		case n.Name == "_":
			edits = append(edits, edit{at(n.Pos()), at(n.End()), parameter(n, i)})
		}
	})
	return edits
}

// call returns a statement that forwards d's arguments to the function other.
func call(d *ast.FuncDecl, other string) string {
	var args []string
	parameters(d, func(i int, field *ast.Field, n *ast.Ident) {
		arg := parameter(n, i)
		if _, many := field.Type.(*ast.Ellipsis); many {
			arg += "..."
		}
		args = append(args, arg)
	})
	if d.Recv != nil {
		other, args = args[0]+"."+other, args[1:]
	} else if d.Type.TypeParams != nil {
		var types []string
		for _, field := range d.Type.TypeParams.List {
			for _, n := range field.Names {
				types = append(types, n.Name)
			}
		}
		other += "[" + strings.Join(types, ", ") + "]"
	}
	other += "(" + strings.Join(args, ", ") + ")"
	if d.Type.Results != nil {
		return "return " + other
	}
	return other + "; return"
}
