package standalone

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/file/durable"
)

const logrotateDir = "/etc/logrotate.d"

// rotateLogs limits the files to which a server that the agent has started keeps writing. It returns a note for
// the operator, or "" if there are no such files.
func (s Service) rotateLogs(unit string) (note string, _ error) {
	dir := owned.PlaceOf(s.Ref.Dir).Log()
	if _, err := os.Stat(filepath.Join(dir, "stderr")); err != nil {
		return "", nil
	}
	note = "; until its next start, it logs to " + dir
	if !plainWord.MatchString(dir) { // logrotate would expand or misread the path
		return note + ", which is not rotated", nil
	}
	if err := os.MkdirAll(logrotateDir, 0o755); err != nil {
		return "", err
	}
	rule := fmt.Sprintf("%s%s/stdout %[2]s/stderr {\n\tsize 16M\n\trotate 1\n\tcopytruncate\n\tmissingok\n}\n", releasedHeader, dir)
	return note, durable.WriteFile(filepath.Join(logrotateDir, unit), []byte(rule), 0o644)
}
