// Package archtest enforces the module's import rules, which are listed in table.go.
// It also checks that pure packages use no clock, global randomness, goroutines or
// mutable package state, and that every package has a doc comment. To allow a new
// import, change the table and give the reason there.
package archtest

import (
	"fmt"
	"path"
	"slices"
	"strings"
)

// module is the import path of the module under test.
const module = "github.com/forestall/forestall"

// checkImports returns the import rule violations of pkg, which is relative to the module ("."
// for its root). imports holds full import paths.
func checkImports(table []row, pkg string, imports []string) []string {
	i := slices.IndexFunc(table, func(r row) bool { return matches(r.from, pkg) })
	if i < 0 {
		return []string{fmt.Sprintf("%s: no row of internal/testkit/archtest/table.go matches it: add a row that says what it may import, and why", pkg)}
	}
	var faults []string
	for _, imp := range imports {
		if !table[i].allows(pkg, imp) {
			faults = append(faults, fmt.Sprintf("%s: must not import %s (row %q: %s)", pkg, imp, table[i].from, table[i].why))
		}
	}
	return faults
}

// allows reports whether r lets pkg import imp, an import path.
func (r row) allows(pkg, imp string) bool {
	switch first, _, _ := strings.Cut(imp, "/"); {
	case imp == module || strings.HasPrefix(imp, module+"/"):
		imp = relative(imp)
		return imp == pkg || slices.ContainsFunc(r.may, func(p string) bool { return matches(p, imp) })
	case !strings.Contains(first, "."): // standard library
		return true
	}
	return slices.ContainsFunc(r.third, func(p string) bool { return p == anyone || imp == p || strings.HasPrefix(imp, p+"/") })
}

// relative turns an import path of the module into a path relative to it.
func relative(imp string) string {
	if imp == module {
		return "."
	}
	return strings.TrimPrefix(imp, module+"/")
}

// matches reports whether pkg matches pattern, see row.
func matches(pattern, pkg string) bool {
	if below, ok := strings.CutSuffix(pattern, "/..."); ok {
		return pkg == below || strings.HasPrefix(pkg, below+"/")
	}
	ok, err := path.Match(pattern, pkg)
	if err != nil {
		panic(fmt.Sprintf("archtest: pattern %q: %v", pattern, err)) // an invalid pattern is a bug in the table
	}
	return ok
}
