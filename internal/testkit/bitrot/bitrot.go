// Package bitrot tests corruption detection by flipping bits in stored files. A reader
// must either report the damage or return the original content.
package bitrot

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// number matches the parts of a file name that differ between runs.
var number = regexp.MustCompile(`[0-9]{2,}`)

// all returns the contents of the files below dir, by relative path.
func all(t *testing.T, dir string) map[string][]byte {
	t.Helper()
	files := map[string][]byte{}
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		name, _ := filepath.Rel(dir, path)
		files[name], err = os.ReadFile(path)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// outcome counts the detected and the harmless flips in one kind of file.
type outcome struct{ found, harmless int }

// logOutcome logs o in the format that `make bitrot` sums up.
func logOutcome(t *testing.T, kind string, o outcome) {
	t.Helper()
	t.Logf("%-40s %6d found %6d without effect", kind, o.found, o.harmless)
}

// Each flips every bit of data, the content of the named file, in turn. read must fail
// each time.
func Each(t *testing.T, name string, data []byte, read func(data []byte) error) {
	t.Helper()
	if err := read(data); err != nil {
		t.Fatalf("before any bit was flipped: %v", err)
	}
	for bit := range 8 * len(data) {
		data[bit/8] ^= 1 << (bit % 8)
		if read(data) == nil {
			t.Fatalf("bit %d of %s: corruption was not detected", bit, name)
		}
		data[bit/8] ^= 1 << (bit % 8)
	}
	logOutcome(t, name, outcome{found: 8 * len(data)})
}

// Flip flips single bits in fresh copies of the files in dir and calls read on each
// copy. read returns the decoded content for comparison. FORESTALL_FLIPS sets the
// number of flips, which is small by default, and FORESTALL_SEED selects the bits.
func Flip(t *testing.T, dir string, read func(dir string) (string, error)) {
	t.Helper()
	files := all(t, dir)
	var names []string
	for name, data := range files {
		if len(data) > 0 {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	flips, _ := strconv.Atoi(os.Getenv("FORESTALL_FLIPS"))
	seed, _ := strconv.ParseUint(os.Getenv("FORESTALL_SEED"), 10, 64)
	rng := rand.New(rand.NewPCG(seed, 1))
	// look calls read on a copy of dir in which one bit of the named file is flipped. An empty
	// name flips none.
	look := func(name string, bit int) (string, error) {
		at, err := os.MkdirTemp("", "bitrot-")
		if err != nil {
			t.Fatal(err)
		}
		defer os.RemoveAll(at)
		for other, data := range files {
			if other == name {
				data = slices.Clone(data)
				data[bit/8] ^= 1 << (bit % 8)
			}
			path := filepath.Join(at, other)
			if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
				t.Fatal(err)
			}
			// Write trailing zeros as a hole, because some files preallocate much space.
			if err := errors.Join(os.WriteFile(path, bytes.TrimRight(data, "\x00"), 0o600), os.Truncate(path, int64(len(data)))); err != nil {
				t.Fatal(err)
			}
		}
		content, err := read(at)
		return strings.ReplaceAll(content, at, ""), err
	}
	want, err := look("", 0)
	if err != nil {
		t.Fatalf("before any bit was flipped: %v", err)
	}
	sum := map[string]outcome{}
	for i := range cmp.Or(flips, 40) {
		name := names[i%len(names)]
		used := len(bytes.TrimRight(files[name], "\x00"))
		bit := rng.IntN(8 * max(used, 1))
		for try := 0; try < 5 && files[name][bit/8] == 0; try++ { // most of a database is empty
			bit = rng.IntN(8 * max(used, 1))
		}
		kind := number.ReplaceAllString(name, "N")
		o := sum[kind]
		switch got, err := look(name, bit); {
		case err != nil && !strings.Contains(err.Error(), filepath.Base(name)) && !strings.Contains(err.Error(), "/"+filepath.Dir(name)):
			t.Errorf("seed %d: bit %d of %s: error %q does not name the file", seed, bit, name, err)
		case err != nil:
			o.found++
		case got == want:
			o.harmless++
		default:
			t.Errorf("seed %d: bit %d of %s: undetected corruption changed the content", seed, bit, name)
		}
		sum[kind] = o
	}
	found := 0
	for kind, o := range sum {
		found += o.found
		logOutcome(t, kind, o)
	}
	if found == 0 {
		t.Error("no flip was detected, so the test is ineffective")
	}
}

// Mend is like Flip, for files that Forestall writes for other programs. write must
// restore their original content.
func Mend(t *testing.T, dir string, write func() error) {
	t.Helper()
	want := all(t, dir)
	Flip(t, dir, func(at string) (string, error) {
		var damaged error
		for name, data := range all(t, at) {
			if !bytes.Equal(data, want[name]) {
				damaged = fmt.Errorf("%s was repaired", name)
			}
			if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if err := write(); err != nil {
			t.Fatal(err)
		}
		if !maps.EqualFunc(all(t, dir), want, bytes.Equal) {
			return "another", nil
		}
		return "", damaged
	})
}
