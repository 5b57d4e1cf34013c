//go:build smoke

package compat

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The files that record one release, in testdata/VERSION.
const (
	goAPIFile    = "go-api.zip"        // apidiff's export data, reduced by tools/apidiff/trim
	protobufFile = "protobuf.binpb.gz" // a buf image
	namesFile    = "names.txt"         // lines of KIND, a tab and a name
)

// eachRelease runs a subtest for each release in tools/releases.txt, with the directory of its record.
func eachRelease(t *testing.T, test func(t *testing.T, record string)) {
	table, err := os.ReadFile(filepath.Join(checkout(t), "tools/releases.txt"))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(table)) {
		version, _, _ := strings.Cut(line, " ")
		t.Run(version, func(t *testing.T) {
			record := filepath.Join(checkout(t), "test/compat/testdata", version)
			if _, err := os.Stat(record); err != nil {
				t.Fatalf("%v: run make release-data FROM=%s", err, version)
			}
			test(t, record)
		})
	}
}

// recordedNames returns a release's names of one kind.
func recordedNames(t *testing.T, record, kind string) (names []string) {
	text, err := os.ReadFile(filepath.Join(record, namesFile))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if name, ok := strings.CutPrefix(strings.TrimSuffix(line, "\n"), kind+"\t"); ok {
			names = append(names, name)
		}
	}
	return names
}

// releaseToRecord returns the release that tools/with-release.sh has built, and the directory of its record.
func releaseToRecord(t *testing.T) (released, record string) {
	if released = os.Getenv("FORESTALL_RELEASE"); released == "" {
		t.Skip("writes test data: run make release-data")
	}
	record = filepath.Join(checkout(t), "test/compat/testdata", os.Getenv("FORESTALL_RELEASE_VERSION"))
	check(t, os.MkdirAll(record, 0o755))
	return released, record
}

// TestRecordInterfaces records the release's names, Go API and protobuf definitions.
func TestRecordInterfaces(t *testing.T) {
	released, record := releaseToRecord(t)
	var lines []string
	for _, kind := range nameKinds {
		for _, name := range kind.list(t, released) {
			lines = append(lines, kind.name+"\t"+name+"\n")
		}
	}
	slices.Sort(lines)
	check(t, os.WriteFile(filepath.Join(record, namesFile), []byte(strings.Join(slices.Compact(lines), "")), 0o644))
	exported := filepath.Join(t.TempDir(), goAPIFile)
	output(t, released, apidiffProgram(t), "-m", "-w", exported, module)
	trim := []string{"run", "./trim", exported, filepath.Join(record, goAPIFile)}
	for _, a := range exportedAliases(t, released) {
		trim = append(trim, module+"/"+a.targetDir)
	}
	output(t, filepath.Join(checkout(t), "tools/apidiff"), "go", trim...)
	output(t, released, filepath.Join(checkout(t), buf), "build", "--exclude-source-info", "-o", filepath.Join(record, protobufFile))
}

// TestRecordSpecs adds the specs that the release accepts to its record.
func TestRecordSpecs(t *testing.T) {
	released, record := releaseToRecord(t)
	recordSpecs(t, released, record)
}

// TestRecordSettings adds the release's effective settings and defaults to its record.
func TestRecordSettings(t *testing.T) {
	released, record := releaseToRecord(t)
	recordSettings(t, released, record)
	defaults, err := json.Marshal(declaredDefaults(t, released))
	check(t, err)
	writeCompressed(t, record, defaultsFile, defaults)
}

func readCompressed(t *testing.T, record, name string) []byte {
	data, err := os.ReadFile(filepath.Join(record, name))
	if err != nil {
		t.Fatalf("%v: run make release-data FROM=%s", err, filepath.Base(record))
	}
	r, err := gzip.NewReader(bytes.NewReader(data))
	check(t, err)
	data, err = io.ReadAll(r)
	check(t, err)
	return data
}

func writeCompressed(t *testing.T, record, name string, data []byte) {
	var b bytes.Buffer
	w, _ := gzip.NewWriterLevel(&b, gzip.BestCompression) // the level is valid
	_, err := w.Write(data)
	check(t, errors.Join(err, w.Close(), os.WriteFile(filepath.Join(record, name), b.Bytes(), 0o644)))
}

// extractPackage writes the package in dir from a module's archive to a file, in the form that
// apidiff reads. It returns "" if the module has no such package.
func extractPackage(t *testing.T, moduleArchive, dir string) string {
	archive, err := zip.OpenReader(moduleArchive)
	if err != nil {
		t.Fatal(err)
	}
	defer archive.Close()
	importPath := filepath.Join(module, dir)
	entry, err := archive.Open(importPath + ".x")
	if err != nil {
		return ""
	}
	defer entry.Close()
	data, err := io.ReadAll(entry)
	file := filepath.Join(t.TempDir(), "package.api")
	if err := errors.Join(err, os.WriteFile(file, append([]byte(importPath+"\n"), data...), 0o600)); err != nil {
		t.Fatal(err)
	}
	return file
}
