package archtest

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestServerAndAgentDoNotNameDatabaseDrivers(t *testing.T) {
	forbidden := []string{"Postgres", "PostgresSpec", "MySQL", "MySQLSpec", `"mysql"`, "Redis", "RedisSpec", `"postgres"`, `"redis"`}
	for _, p := range list(t, "-e", "./server/...", "./agent/...") {
		if relative(p.ImportPath) == planner+"fixture" {
			continue
		}
		fset := token.NewFileSet()
		for _, file := range parse(t, fset, p) {
			for n := range ast.Preorder(file) {
				var name string
				switch n := n.(type) {
				case *ast.SelectorExpr:
					name = n.Sel.Name
				case *ast.BasicLit:
					name = n.Value
				}
				if slices.Contains(forbidden, name) {
					t.Errorf("%s: %s is specific to one driver; use GroupSpec.Capabilities", fset.Position(n.Pos()), name)
				}
			}
		}
	}
}

// decides lists the packages that a new driver must not have to change.
var decides = []string{"./server/scheduler/...", "./server/internal/facts", "./server/operation", "./server/fsm"}

func TestPlannerAndStateMachineKnowNoDatabaseProduct(t *testing.T) {
	product := regexp.MustCompile(`(?i)postgres|redis\b|mysql|mariadb|patroni|\bpg_|\bwal\b|\blsn\b`)
	for _, p := range list(t, append([]string{"-e"}, decides...)...) {
		if relative(p.ImportPath) == planner+"fixture" {
			continue
		}
		fset := token.NewFileSet()
		for _, file := range parse(t, fset, p) {
			for n := range ast.Preorder(file) {
				if s, ok := n.(*ast.BasicLit); ok && product.MatchString(s.Value) {
					t.Errorf("%s: %s names a database; declare the text in the driver's entry in api/forestall", fset.Position(n.Pos()), s.Value)
				}
			}
		}
	}
}

func TestPositionsAreComparedOnlyThroughMethods(t *testing.T) {
	patterns := append([]string{"./server/evidence", "./server/reconcile"}, decides...)
	own := list(t, patterns...)
	compiled := list(t, append([]string{"-export", "-deps"}, patterns...)...)
	for _, p := range own {
		fset := token.NewFileSet()
		files := parse(t, fset, p)
		info := check(t, fset, p.ImportPath, files, compiled)
		isField := func(e ast.Expr) bool {
			s, ok := e.(*ast.SelectorExpr)
			return ok && info.TypeOf(s.X) != nil && strings.HasSuffix(info.TypeOf(s.X).String(), "/forestall.Position")
		}
		for _, file := range files {
			for n := range ast.Preorder(file) {
				if b, ok := n.(*ast.BinaryExpr); ok && (isField(b.X) || isField(b.Y)) {
					t.Errorf("%s: uses a field of a position; call Compare, Contains or Behind", fset.Position(n.Pos()))
				}
			}
		}
	}
}
