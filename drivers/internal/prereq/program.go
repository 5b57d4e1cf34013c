package prereq

import (
	"bytes"
	"debug/elf"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/drivers/owned"
)

// Linux's limits on the nesting of interpreters and on the length of a #! line.
const maxInterpreters, maxShebang = 4, 256

// interpreters matches the programs whose first argument is a script.
var interpreters = regexp.MustCompile(`^(sh|bash|dash|python|perl|ruby|php)[\d.]*$`)

// Command returns an error if a could not run args, for lack of the program, its interpreter
// or its script. searchPath is the command's PATH variable, or "" if that is unknown.
func Command(a owned.Account, args []string, searchPath string) error {
	program := args[0]
	if !strings.Contains(program, "/") {
		var err error
		if program, err = exec.LookPath(program); err != nil {
			return fmt.Errorf("%q is not in the agent's PATH; install it on this node", args[0])
		}
	} else if !filepath.IsAbs(program) { // it depends on the working directory
		return nil
	}
	if err := executable(a, program, searchPath, maxInterpreters); err != nil {
		return err
	}
	if script := scriptOf(args); filepath.IsAbs(script) && !strings.Contains(script, "$") {
		return Readable(a, script)
	}
	return nil
}

// scriptOf returns the file that a well-known interpreter would run, or "".
func scriptOf(args []string) string {
	switch name, jar := filepath.Base(args[0]), slices.Index(args, "-jar"); {
	case len(args) < 2:
	case interpreters.MatchString(name), name == "node" && strings.HasSuffix(args[1], ".js"):
		return args[1]
	case name == "java" && jar > 0 && jar+1 < len(args):
		return args[jar+1]
	}
	return ""
}

func executable(a owned.Account, path, searchPath string, depth int) error {
	if err := access(a, path, unix.X_OK, "executable"); err != nil {
		return err
	}
	if info, err := os.Stat(path); err == nil && (info.Size() == 0 || !info.Mode().IsRegular()) {
		return fmt.Errorf("%s is empty or not a regular file; install the program again", path)
	}
	line := interpreterOf(path)
	if depth == 0 || len(line) == 0 || !filepath.IsAbs(line[0]) {
		return nil
	}
	err := executable(a, line[0], searchPath, depth-1)
	if err == nil && filepath.Base(line[0]) == "env" && len(line) == 2 && !strings.ContainsAny(line[1], "/=") && line[1][0] != '-' {
		err = inPath(line[1], searchPath)
	}
	return Field("the interpreter of "+path, err)
}

// interpreterOf returns the words of a script's #! line, or the dynamic loader of a binary.
func interpreterOf(path string) []string {
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer f.Close()
	head, _ := io.ReadAll(io.LimitReader(f, maxShebang))
	if line, isScript := strings.CutPrefix(string(head), "#!"); isScript {
		line, _, _ = strings.Cut(line, "\n")
		return strings.FieldsFunc(line, func(c rune) bool { return c == ' ' || c == '\t' }) // the kernel keeps a carriage return
	}
	binary, err := elf.NewFile(f)
	if err != nil {
		return nil
	}
	for _, segment := range binary.Progs {
		if segment.Type == elf.PT_INTERP {
			name, _ := io.ReadAll(io.LimitReader(segment.Open(), unix.PathMax))
			name, _, _ = bytes.Cut(name, []byte{0})
			return []string{string(name)}
		}
	}
	return nil
}

func inPath(name, searchPath string) error {
	for dir := range strings.SplitSeq(searchPath, ":") {
		if _, err := exec.LookPath(filepath.Join(dir, name)); err == nil || !filepath.IsAbs(dir) {
			return nil
		}
	}
	return fmt.Errorf("%q is not in the command's PATH; install it on this node", name)
}
