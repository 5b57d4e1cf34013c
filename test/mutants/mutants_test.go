package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const root = "../.."

func TestPredefinedMutantsMatchSource(t *testing.T) {
	all, err := Planted(root)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Weave(root, t.TempDir(), all); err != nil {
		t.Fatal(err)
	}
	for i, m := range all {
		if slices.ContainsFunc(all[:i], func(o Mutant) bool { return o.ID == m.ID }) {
			t.Errorf("%s is defined twice", m.ID)
		}
		if len(relevant(m)) == 0 {
			t.Errorf("%s: no suite runs %s", m.ID, m.File)
		}
	}
}

func TestJustificationsNameExistingMutants(t *testing.T) {
	planted, err := Planted(root)
	if err != nil {
		t.Fatal(err)
	}
	made, err := Generated(root)
	if err != nil {
		t.Fatal(err)
	}
	for name, why := range justifications() {
		if !slices.ContainsFunc(append(planted, made...), func(m Mutant) bool { return m.ID == name }) || why == "" {
			t.Errorf("%s: the mutant no longer exists or has no reason (%q); remove it from argued.txt", name, why)
		}
	}
}

func TestHintsNameExistingMutantsAndTests(t *testing.T) {
	planted, err := Planted(root)
	if err != nil {
		t.Fatal(err)
	}
	for name, h := range hints() {
		runs := slices.ContainsFunc(planted, func(m Mutant) bool {
			return m.ID == name && slices.ContainsFunc(relevant(m), func(s suite) bool { return s.pkg == h.suite })
		})
		files, _ := filepath.Glob(filepath.Join(root, h.suite, "*_test.go"))
		exists := slices.ContainsFunc(files, func(file string) bool {
			text, _ := os.ReadFile(file)
			return strings.Contains(string(text), "func "+h.test+"(")
		})
		if !runs || !exists {
			t.Errorf("%s: %s has no test %s for this mutant; update hints.txt", name, h.suite, h.test)
		}
	}
}

// guarded is a program whose output shows which of its mutants is enabled.
const guarded = `package main

import "fmt"

type door struct{ locked bool }

func (door) each(_ int, more ...int) (n int) {
	for range more {
		n++
	}
	return n
}

func pick[T any](a, _ T) T { return a }

var open = []string{"a", "b"}

func (d door) refuses(key string) bool {
	if d.locked && key != "right" {
		return true
	}
	return len(open) > 5
}

func main() {
	fmt.Print((door{true}).refuses("wrong"), (door{false}).refuses("wrong"), (door{}).each(1, 2, 3), pick(1, 2), len(open))
}
`

// TestWovenProgramEnablesOneMutantAtATime builds one program and runs it with each mutant.
func TestWovenProgramEnablesOneMutantAtATime(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"go.mod": "module m\n\ngo 1.26\n", "main.go": guarded} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	all, err := generate("main.go", []byte(guarded))
	if err != nil {
		t.Fatal(err)
	}
	by := func(was, is string) Mutant {
		i := strings.Index(guarded, was)
		return Mutant{ID: was, File: "main.go", from: i, to: i + len(was), text: is}
	}
	all = append(all, by(`n++`, `n += 2`), by(`return a }`, `var b T; return b }`), by(`"a", "b"`, `"a"`))
	overlay, err := Weave(dir, t.TempDir(), all)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("go", "build", "-overlay", overlay, "-o", "m")
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	want := map[string]string{
		"": "true false 2 1 2",
		"main.go refuses: not `d.locked && key != \"right\"`":   "false true 2 1 2",
		"main.go refuses: never `d.locked && key != \"right\"`": "false false 2 1 2",
		"main.go refuses: without `d.locked`":                   "true true 2 1 2",
		"main.go refuses: without `key != \"right\"`":           "true false 2 1 2",
		"n++":        "true false 4 1 2",
		"return a }": "true false 2 0 2",
		`"a", "b"`:   "true false 2 1 1",
	}
	if len(all) != len(want)-1 {
		t.Errorf("%d mutants, want %d", len(all), len(want)-1)
	}
	for i, m := range append([]Mutant{{}}, all...) {
		cmd := exec.Command("./m")
		cmd.Dir, cmd.Env = dir, append(os.Environ(), mutantVariable+"="+string(rune('0'+i)))
		out, err := cmd.Output()
		if got := string(out); err != nil || got != want[m.ID] {
			t.Errorf("%q: got %s, want %s, %v", m.ID, got, want[m.ID], err)
		}
	}
}
