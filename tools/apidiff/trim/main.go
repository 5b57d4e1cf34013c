// Command trim reduces an archive from `apidiff -m -w` to what a comparison needs.
//
// Usage: trim FROM TO [INTERNAL_PACKAGE]...
//
// It drops source positions, and the internal packages that are not listed. apidiff identifies the types
// of other packages by name, so trim also drops the fields and methods of their structs.
package main

import (
	"archive/zip"
	"bytes"
	"errors"
	"fmt"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"log"
	"os"
	"slices"
	"strings"

	"golang.org/x/tools/go/gcexportdata"
)

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: trim FROM TO [INTERNAL_PACKAGE]...")
	}
	if err := trimArchive(os.Args[1], os.Args[2], os.Args[3:]); err != nil {
		log.Fatal(err)
	}
}

func trimArchive(from, to string, internal []string) error {
	archive, err := zip.OpenReader(from)
	if err != nil {
		return err
	}
	defer archive.Close()
	var b bytes.Buffer
	w := zip.NewWriter(&b)
	for _, f := range archive.File {
		switch path, isPackage := strings.CutSuffix(f.Name, ".x"); {
		case !isPackage:
			err = w.Copy(f)
		case !strings.Contains(path, "/internal/") || slices.Contains(internal, path):
			data, readErr := fs.ReadFile(archive, f.Name)
			entry, createErr := w.Create(f.Name)
			if err = errors.Join(readErr, createErr); err == nil {
				err = trimPackage(entry, path, data)
			}
		}
		if err != nil {
			return fmt.Errorf("%s: %w", f.Name, err)
		}
	}
	return errors.Join(w.Close(), os.WriteFile(to, b.Bytes(), 0o644))
}

// trimPackage reads export data twice. The second time, the reader finds the foreign structs already
// declared as placeholders, and skips their definitions.
func trimPackage(w io.Writer, path string, data []byte) error {
	imports := map[string]*types.Package{}
	pkg, err := gcexportdata.Read(bytes.NewReader(data), token.NewFileSet(), imports, path)
	if err != nil {
		return err
	}
	needed := map[types.Type]bool{}
	for _, name := range pkg.Scope().Names() {
		if o, ok := pkg.Scope().Lookup(name).(*types.TypeName); ok {
			addWithEmbedded(needed, o.Type())
		}
	}
	delete(imports, path)
	for path, full := range imports {
		imports[path] = placeholders(full, needed)
	}
	if pkg, err = gcexportdata.Read(bytes.NewReader(data), token.NewFileSet(), imports, path); err != nil {
		return err
	}
	return gcexportdata.Write(w, nil, pkg)
}

// addWithEmbedded adds t, and the types from which it gets fields and methods.
func addWithEmbedded(set map[types.Type]bool, t types.Type) {
	if p, ok := t.(*types.Pointer); ok {
		t = p.Elem()
	}
	t = types.Unalias(t)
	if s, ok := t.Underlying().(*types.Struct); ok && !set[t] {
		set[t] = true
		for f := range s.Fields() {
			if f.Embedded() {
				addWithEmbedded(set, f.Type())
			}
		}
	}
}

// placeholders returns a package in which the structs of full keep only their names, and whether they
// are comparable. It omits generic and needed ones.
func placeholders(full *types.Package, needed map[types.Type]bool) *types.Package {
	pkg := types.NewPackage(full.Path(), full.Name())
	for _, name := range full.Scope().Names() {
		o := full.Scope().Lookup(name)
		t, ok := o.Type().(*types.Named)
		if !ok || t.Obj() != o || needed[t] || t.TypeParams().Len() > 0 {
			continue
		}
		if _, ok := t.Underlying().(*types.Struct); !ok {
			continue
		}
		var fields []*types.Var
		if !types.Comparable(t) {
			fields = append(fields, types.NewField(token.NoPos, pkg, "_", types.NewSlice(types.Typ[types.Int]), false))
		}
		pkg.Scope().Insert(types.NewNamed(types.NewTypeName(token.NoPos, pkg, name, nil), types.NewStruct(fields, nil), nil).Obj())
	}
	return pkg
}
