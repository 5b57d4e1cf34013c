package archtest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// Releases include the CLI for these systems. Compiling it takes minutes for each, so the test
// only checks the types, and skips the function bodies of other modules.
func TestCLITypeChecksForMacOSAndWindows(t *testing.T) {
	files, parsed := token.NewFileSet(), map[string]*ast.File{}
	for _, system := range []string{"darwin", "windows"} {
		list := exec.Command("go", "list", "-deps", "-json=ImportPath,ImportMap,Dir,GoFiles,Module", "github.com/forestall/forestall/cmd/forestall")
		list.Env, list.Stderr = append(os.Environ(), "GOOS="+system, "GOARCH=amd64", "CGO_ENABLED=0"), t.Output()
		out, err := list.Output()
		if err != nil {
			t.Fatalf("go list for %s: %v", system, err)
		}
		checked := map[string]*types.Package{"unsafe": types.Unsafe}
		for packages := json.NewDecoder(bytes.NewReader(out)); packages.More(); { // dependencies come first
			var p struct {
				ImportPath, Dir string
				ImportMap       map[string]string
				GoFiles         []string
				Module          struct{ Main bool }
			}
			if err := packages.Decode(&p); err != nil {
				t.Fatal(err)
			}
			if checked[p.ImportPath] != nil {
				continue
			}
			var syntax []*ast.File
			for _, name := range p.GoFiles {
				path := filepath.Join(p.Dir, name)
				if parsed[path] == nil {
					if parsed[path], err = parser.ParseFile(files, path, nil, parser.SkipObjectResolution); err != nil {
						t.Fatal(err)
					}
				}
				syntax = append(syntax, parsed[path])
			}
			config := types.Config{
				Importer: checkedImports{checked, p.ImportMap}, IgnoreFuncBodies: !p.Module.Main,
				Error: func(err error) { t.Errorf("%s: %v", system, err) },
			}
			checked[p.ImportPath], _ = config.Check(p.ImportPath, files, syntax, nil) // Error has reported the errors
		}
	}
	if t.Failed() {
		t.Log("move system calls to files with build constraints, or keep the package out of the CLI's imports")
	}
}

// checkedImports resolves the imports of one package.
type checkedImports struct {
	checked  map[string]*types.Package
	vendored map[string]string
}

func (i checkedImports) Import(path string) (*types.Package, error) {
	if vendored, ok := i.vendored[path]; ok {
		path = vendored
	}
	if p := i.checked[path]; p != nil {
		return p, nil
	}
	return nil, fmt.Errorf("go list omitted %s", path)
}
