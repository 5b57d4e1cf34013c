package kept

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// CheckUnmounted returns an error if a file system is mounted at or below path. A recursive deletion
// would empty it, although other instances or hosts may use it.
func CheckUnmounted(path string) error {
	parent, err := filepath.Abs(filepath.Dir(path))
	if err == nil {
		parent, err = filepath.EvalSymlinks(parent)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	table, readErr := os.ReadFile("/proc/self/mounts")
	if err = errors.Join(err, readErr); err != nil {
		return fmt.Errorf("list the volumes in %s: %w", path, err)
	}
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
	for line := range strings.Lines(string(table)) {
		_, point, _ := strings.Cut(line, " ")
		point, _, _ = strings.Cut(point, " ")
		if point = unescape.Replace(point); strings.HasPrefix(point+"/", filepath.Join(parent, filepath.Base(path))+"/") {
			return fmt.Errorf("a volume is mounted at %s; unmount it first", point)
		}
	}
	return nil
}
