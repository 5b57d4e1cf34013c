// Package archtest enforces the module's import rules, which are listed in table.go.
// It also checks that pure packages use no clock, global randomness, goroutines or
// mutable package state, and that every package has a doc comment. To allow a new
// import, change the table and give the reason there. Its tests also limit new files and new
// exported names, as docs/dev/testing.md describes.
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
func checkImports(table []layer, pkg string, imports []string) []string {
	i := slices.IndexFunc(table, func(l layer) bool { return matchesAny(l.packages, pkg) })
	if i < 0 {
		return []string{pkg + ": it is in no layer of internal/testkit/archtest/table.go; add it to one"}
	}
	var faults []string
	for _, imp := range imports {
		if !table[i].allows(imp) {
			faults = append(faults, fmt.Sprintf("%s: must not import %s: %s", pkg, imp, table[i].why))
		}
	}
	return faults
}

// allows reports whether the packages of l may import imp, an import path.
func (l layer) allows(imp string) bool {
	switch first, _, _ := strings.Cut(imp, "/"); {
	case imp == module || strings.HasPrefix(imp, module+"/"):
		return matchesAny(l.may, relative(imp)) && !matchesAny(l.except, relative(imp))
	case !strings.Contains(first, "."): // standard library
		return true
	}
	return slices.ContainsFunc(strings.Fields(l.third), func(p string) bool { return p == anyone || imp == p || strings.HasPrefix(imp, p+"/") })
}

func matchesAny(patterns, pkg string) bool {
	return slices.ContainsFunc(strings.Fields(patterns), func(p string) bool { return matches(p, pkg) })
}

// relative turns an import path of the module into a path relative to it.
func relative(imp string) string {
	if imp == module {
		return "."
	}
	return strings.TrimPrefix(imp, module+"/")
}

// matches reports whether pkg matches pattern, see layer.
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
