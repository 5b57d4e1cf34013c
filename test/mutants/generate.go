package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// decisionPackages are the packages in which Generated mutates every condition.
var decisionPackages = []string{
	"server/fsm", "server/internal/facts", "server/scheduler/internal/guards", "server/scheduler/internal/policy", "server/operation",
	"server/lease", "agent/lease", "agent/guardian",
}

// Generated returns automatically derived mutants of the decision-making packages.
// Each one negates a condition, or removes a check, a subcondition or a guard from a
// list.
func Generated(root string) ([]Mutant, error) {
	var all []Mutant
	for _, pkg := range decisionPackages {
		files, err := filepath.Glob(filepath.Join(root, pkg, "*.go"))
		if err != nil {
			return nil, err
		}
		for _, path := range files {
			name := pkg + "/" + filepath.Base(path)
			if strings.HasSuffix(name, "_test.go") || pkg == "server/scheduler/internal/policy" && filepath.Base(path) != "guardtable.go" {
				continue
			}
			src, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			some, err := generate(name, src)
			if err != nil {
				return nil, err
			}
			all = append(all, some...)
		}
	}
	return all, nil
}

// generate returns the mutants of one file.
func generate(name string, src []byte) ([]Mutant, error) {
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, name, src, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	var all []Mutant
	seen := map[string]int{}
	at := func(p token.Pos) int { return fset.Position(p).Offset }
	where := ""
	add := func(what string, n ast.Node, text string) {
		was := strings.Join(strings.Fields(string(src[at(n.Pos()):at(n.End())])), " ")
		id := fmt.Sprintf("%s %s: %s `%s`", name, where, what, was)
		if seen[id]++; seen[id] > 1 {
			id = fmt.Sprintf("%s (%d)", id, seen[id])
		}
		all = append(all, Mutant{ID: id, File: name, from: at(n.Pos()), to: at(n.End()), text: text, around: around(src, at(n.Pos()), at(n.End()))})
	}
	text := func(n ast.Node) string { return string(src[at(n.Pos()):at(n.End())]) }
	// parts adds a mutant that removes each operand of && and ||, at any depth.
	var parts func(e ast.Expr)
	parts = func(e ast.Expr) {
		switch e := e.(type) {
		case *ast.ParenExpr:
			parts(e.X)
		case *ast.UnaryExpr:
			parts(e.X)
		case *ast.BinaryExpr:
			if e.Op != token.LAND && e.Op != token.LOR {
				return
			}
			for _, x := range []ast.Expr{e.X, e.Y} {
				if b, ok := ast.Unparen(x).(*ast.BinaryExpr); !ok || b.Op != e.Op {
					always := map[token.Token]string{token.LAND: "true || ", token.LOR: "false && "}[e.Op]
					add("without", x, "("+always+"("+text(x)+"))")
				}
				parts(x)
			}
		}
	}
	condition := func(e ast.Expr) {
		add("not", e, "!("+text(e)+")")
		add("never", e, "false && ("+text(e)+")")
		parts(e)
	}
	for _, d := range file.Decls {
		ast.Inspect(d, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				where = n.Name.Name
			case *ast.ValueSpec:
				if _, within := d.(*ast.GenDecl); within {
					where = n.Names[0].Name
				}
			case *ast.IfStmt:
				if id, ok := n.Cond.(*ast.BinaryExpr); !ok || text(id) != "err != nil" {
					condition(n.Cond)
				}
			case *ast.SwitchStmt:
				if n.Tag == nil {
					for _, c := range n.Body.List {
						for _, e := range c.(*ast.CaseClause).List {
							condition(e)
						}
					}
				}
			case *ast.ReturnStmt:
				for _, e := range n.Results {
					parts(e)
				}
			case *ast.AssignStmt: // a condition with a name
				for _, e := range n.Rhs {
					parts(e)
				}
			case *ast.CompositeLit:
				listType := "" // elided in the guard table
				if list, ok := n.Type.(*ast.ArrayType); ok && slices.Contains([]string{"guards.Check", "Check", "check"}, text(list.Elt)) {
					listType = text(list)
				} else if n.Type != nil || !strings.HasPrefix(text(n), "{guards.") {
					break
				}
				for i, e := range n.Elts {
					var rest []string
					for j, other := range n.Elts {
						if j != i {
							rest = append(rest, text(other))
						}
					}
					add("of "+text(n)+" without "+text(e)+" in", n, listType+"{"+strings.Join(rest, ", ")+"}")
				}
			}
			return true
		})
	}
	return all, nil
}
