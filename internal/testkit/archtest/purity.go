package archtest

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"slices"
	"strconv"
	"strings"
)

// clock and globalRandFuncs list the functions that make a result depend on more than its
// arguments. Only the math/rand functions that use the global source count. A seeded generator
// is allowed.
var (
	clock           = []string{"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "Tick", "NewTicker", "NewTimer"}
	globalRandFuncs = []string{
		"ExpFloat64", "Float32", "Float64", "Int", "Int31", "Int31n", "Int32", "Int32N", "Int63", "Int63n", "Int64", "Int64N",
		"IntN", "Intn", "N", "NormFloat64", "Perm", "Read", "Seed", "Shuffle", "Uint", "Uint32", "Uint32N", "Uint64", "Uint64N", "UintN",
	}
)

// impurities returns the purity violations in a package's files. It checks only syntax, so it
// catches mistakes but not deliberate evasion. It skips generated files.
func impurities(fset *token.FileSet, files []*ast.File) []string {
	globals := packageVars(files)
	var faults []string
	for _, f := range files {
		if ast.IsGenerated(f) {
			continue
		}
		fault := func(n ast.Node, format string, args ...any) {
			faults = append(faults, fmt.Sprintf("%s: %s", fset.Position(n.Pos()), fmt.Sprintf(format, args...)))
		}
		names := map[string]string{} // of imports in this file -> import path
		for _, s := range f.Imports {
			imp, _ := strconv.Unquote(s.Path.Value) // the parser has checked it
			if isIOPackage(imp) {
				fault(s, "imports %s: a pure package must not do I/O; let its caller do it and pass the result", imp)
			}
			names[importName(s, imp)] = imp
		}
		ast.Inspect(f, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.SelectorExpr:
				switch imp := importOf(n.X, names); {
				case imp == "time" && slices.Contains(clock, n.Sel.Name):
					fault(n, "uses time.%s: a pure package must take the time as an argument", n.Sel.Name)
				case strings.HasPrefix(imp, "math/rand") && slices.Contains(globalRandFuncs, n.Sel.Name):
					fault(n, "uses %s.%s: a pure package must take its random generator as an argument", imp, n.Sel.Name)
				}
			case *ast.GoStmt:
				fault(n, "starts a goroutine: a pure package must be synchronous")
			case *ast.FuncDecl:
				if n.Recv == nil && n.Name.Name == "init" {
					fault(n, "has a func init: importing a package must have no side effects")
				}
			case *ast.AssignStmt:
				for _, to := range n.Lhs {
					if v := globalUnder(to, globals); v != "" {
						fault(n, "assigns to the package variable %s: a pure package keeps no state; return it", v)
					}
				}
			case *ast.IncDecStmt:
				if v := globalUnder(n.X, globals); v != "" {
					fault(n, "assigns to the package variable %s: a pure package keeps no state; return it", v)
				}
			}
			return true
		})
	}
	return faults
}

// isIOPackage reports whether using package imp means I/O, the environment
// or entropy. net/netip and net/url only parse.
func isIOPackage(imp string) bool {
	switch imp {
	case "net/netip", "net/url":
		return false
	case "crypto/rand", "syscall":
		return true
	}
	first, _, _ := strings.Cut(imp, "/")
	return first == "os" || first == "net"
}

// importName returns the name under which a file refers to the import s of imp.
func importName(s *ast.ImportSpec, imp string) string {
	if s.Name != nil {
		return s.Name.Name
	}
	if name := path.Base(imp); name != "v2" {
		return name
	}
	return path.Base(path.Dir(imp)) // math/rand/v2
}

// importOf returns the import path x refers to, "" if x is not a package name.
func importOf(x ast.Expr, names map[string]string) string {
	if id, ok := x.(*ast.Ident); ok && id.Obj == nil { // a local variable would have an object
		return names[id.Name]
	}
	return ""
}

// packageVars returns the declarations of package-level variables by name.
func packageVars(files []*ast.File) map[string]*ast.ValueSpec {
	vars := map[string]*ast.ValueSpec{}
	for _, f := range files {
		for _, d := range f.Decls {
			if d, ok := d.(*ast.GenDecl); ok && d.Tok == token.VAR {
				for _, s := range d.Specs {
					for _, name := range s.(*ast.ValueSpec).Names {
						vars[name.Name] = s.(*ast.ValueSpec)
					}
				}
			}
		}
	}
	delete(vars, "_")
	return vars
}

// globalUnder returns the package variable that assigning to x changes, or "".
func globalUnder(x ast.Expr, globals map[string]*ast.ValueSpec) string {
	for {
		switch e := x.(type) {
		case *ast.ParenExpr:
			x = e.X
		case *ast.StarExpr:
			x = e.X
		case *ast.IndexExpr:
			x = e.X
		case *ast.SelectorExpr:
			x = e.X
		case *ast.Ident:
			// The parser links a name to its declaration in the same file; one
			// declared in another file of the package stays unlinked.
			if spec := globals[e.Name]; spec != nil && (e.Obj == nil || e.Obj.Decl == spec) {
				return e.Name
			}
			return ""
		default:
			return ""
		}
	}
}

// mapRanges reports the loops over a map in files, which were type-checked into info. Map
// order differs between runs, and therefore between servers.
func mapRanges(fset *token.FileSet, files []*ast.File, info *types.Info) []string {
	var faults []string
	for _, f := range files {
		if ast.IsGenerated(f) {
			continue
		}
		ast.Inspect(f, func(n ast.Node) bool {
			loop, ok := n.(*ast.RangeStmt)
			if ok && unordered(loop.X, info) {
				faults = append(faults, fmt.Sprintf("%s: loops over a map, whose order differs between servers; use slices.Sorted(maps.Keys(m))", fset.Position(n.Pos())))
			}
			return true
		})
	}
	return faults
}

// unordered reports whether looping over x follows the order of a map.
func unordered(x ast.Expr, info *types.Info) bool {
	if t := info.TypeOf(x); t != nil {
		if _, ok := t.Underlying().(*types.Map); ok {
			return true
		}
	}
	call, ok := ast.Unparen(x).(*ast.CallExpr)
	if !ok {
		return false
	}
	sel, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return false
	}
	fn, ok := info.Uses[sel.Sel].(*types.Func)
	return ok && fn.Pkg() != nil && fn.Pkg().Path() == "maps" && slices.Contains([]string{"All", "Keys", "Values"}, fn.Name())
}

// undocumented reports whether no hand-written file has a package comment. A package with only
// generated files needs none.
func undocumented(files []*ast.File) bool {
	written := slices.DeleteFunc(slices.Clone(files), ast.IsGenerated)
	return len(written) > 0 && !slices.ContainsFunc(written, func(f *ast.File) bool {
		return f.Doc != nil && strings.TrimSpace(f.Doc.Text()) != ""
	})
}
