package archtest

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// closedTrees hold implementation and test support. Their released names stay, but new code goes into internal packages.
var closedTrees = []string{"agent", "routing", "scoring", "server", "sim", "test"}

const (
	// releasedExports lists what release 0.4.0 exported from closedTrees. It never changes.
	releasedExports    = "testdata/released-exports.txt.gz"
	releasedExportsSum = "2b5bb123842cab7c009943a13b375f952c6fd83b737cc4bb998be655eac26644"

	// laterExports lists what was exported between that release and this check. It may only shrink.
	laterExports     = "testdata/later-exports.txt"
	laterExportCount = 128
)

func TestNewExportsAreInternal(t *testing.T) {
	later, err := os.ReadFile(laterExports)
	if err != nil {
		t.Fatal(err)
	}
	tolerated := lineSet(string(later))
	if len(tolerated) != laterExportCount {
		t.Errorf("%s has %d names, but laterExportCount is %d; both may only be reduced", laterExports, len(tolerated), laterExportCount)
	}
	for _, fault := range exportFaults(exports(t, os.DirFS(root)), frozenList(t, releasedExports, releasedExportsSum), tolerated) {
		t.Error(fault)
	}
}

func TestExportCheckDetectsViolations(t *testing.T) {
	const old = "package p; type T struct{ A int }; type I interface{ M() }; func Later() {}"
	released := lineSet("server/p\nserver/p.T\nserver/p.T.A\nserver/p.I\nserver/p.I.M\n")
	for _, c := range []struct{ file, src, want string }{
		{"server/p/new.go", "package p; func New() {}", "server/p.New"},
		{"server/p/new.go", "package p; const a, B = 1, 2", "server/p.B"},
		{"server/p/new.go", "package p; type Alias = int", "server/p.Alias"},
		{"server/p/new.go", "package p; func (*T) Method() {}", "server/p.T.Method"},
		{"server/p/new.go", "package p; func (T[K]) Method() {}", "server/p.T.Method"},
		{"server/p/new_windows.go", "package p; var V int", "server/p.V"},
		{"server/p/old.go", strings.Replace(old, "A int", "A, B int", 1), "server/p.T.B"},
		{"server/p/old.go", strings.Replace(old, "A int", "A int; *other.Embedded", 1), "server/p.T.Embedded"},
		{"server/p/old.go", strings.Replace(old, "M()", "M(); N()", 1), "server/p.I.N"},
		{"server/p/old.go", strings.Replace(old, "Later", "later", 1), "server/p.Later is no longer exported"},
		{"sim/q/doc.go", "package q", "sim/q is new"},
		{"server/p/new.go", "package p; type t struct{ A int }; func (t) String() string; func f() { type Local int }", ""},
		{"server/p/new_test.go", "package p; func Helper() {}", ""},
		{"server/p/internal/q/q.go", "package q; func New() {}", ""},
		{"server/p/testdata/q.go", "package q; func New() {}", ""},
		{"test/tool/main.go", "package main; func New() {}", ""},
		{"drivers/q/q.go", "package q; func New() {}", ""},
	} {
		tree := fstest.MapFS{"server/p/old.go": {Data: []byte(old)}}
		tree[c.file] = &fstest.MapFile{Data: []byte(c.src)}
		expect(t, exportFaults(exports(t, tree), released, lineSet("server/p.Later\n")), c.want)
	}
}

func exportFaults(now, released, tolerated map[string]bool) (faults []string) {
	for _, name := range slices.Sorted(maps.Keys(now)) {
		if !released[name] && !tolerated[name] {
			faults = append(faults, name+" is new and public; unexport it, or put it in an internal package")
		}
	}
	for _, name := range slices.Sorted(maps.Keys(tolerated)) {
		if !now[name] {
			faults = append(faults, name+" is no longer exported; remove it from "+laterExports+", and reduce laterExportCount")
		}
	}
	return faults
}

// exports returns the importable packages below closedTrees, and the names that they declare for any
// platform, as PACKAGE, PACKAGE.NAME and PACKAGE.TYPE.MEMBER. It does not follow aliases or embedded types.
func exports(t *testing.T, tree fs.FS) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	err := fs.WalkDir(tree, ".", func(name string, d fs.DirEntry, err error) error {
		top, _, _ := strings.Cut(name, "/")
		switch {
		case err != nil || name == ".":
			return err
		case d.IsDir() && (!slices.Contains(closedTrees, top) || d.Name() == "internal" || d.Name() == "testdata"):
			return fs.SkipDir
		case top == name || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		src, err := fs.ReadFile(tree, name)
		if err != nil {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, src, parser.SkipObjectResolution)
		if err != nil || file.Name.Name == "main" {
			return err
		}
		names[path.Dir(name)] = true
		for _, exported := range declaredExports(file) {
			names[path.Dir(name)+"."+exported] = true
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}

func declaredExports(file *ast.File) (names []string) {
	add := func(parts ...string) {
		if !slices.ContainsFunc(parts, func(part string) bool { return !token.IsExported(part) }) {
			names = append(names, strings.Join(parts, "."))
		}
	}
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.FuncDecl:
			if n.Recv == nil {
				add(n.Name.Name)
			} else {
				add(typeName(n.Recv.List[0].Type), n.Name.Name)
			}
		case *ast.ValueSpec:
			for _, name := range n.Names {
				add(name.Name)
			}
		case *ast.TypeSpec:
			add(n.Name.Name)
			for _, member := range members(n.Type) {
				add(n.Name.Name, member)
			}
		default:
			return true
		}
		return false
	})
	return names
}

// members returns the names of a struct's fields or of an interface's methods.
func members(e ast.Expr) (names []string) {
	var fields []*ast.Field
	switch e := e.(type) {
	case *ast.StructType:
		fields = e.Fields.List
	case *ast.InterfaceType:
		fields = e.Methods.List
	}
	for _, f := range fields {
		if len(f.Names) == 0 {
			names = append(names, typeName(f.Type))
		}
		for _, name := range f.Names {
			names = append(names, name.Name)
		}
	}
	return names
}

// typeName returns the name of a receiver's type or of an embedded type.
func typeName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	case *ast.StarExpr:
		return typeName(e.X)
	case *ast.IndexExpr:
		return typeName(e.X)
	case *ast.IndexListExpr:
		return typeName(e.X)
	}
	return ""
}
