package archtest

import (
	"go/ast"
	"go/token"
	"slices"
	"testing"
)

func TestServerAndAgentDoNotNameDatabaseDrivers(t *testing.T) {
	forbidden := []string{"Postgres", "PostgresSpec", "Redis", "RedisSpec", `"postgres"`, `"redis"`}
	for _, p := range list(t, "-e", "./server/...", "./agent/...") {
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
