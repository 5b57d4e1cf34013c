package owned

import (
	"bytes"
	"sync"

	"golang.org/x/sys/unix"
)

// maxDecoded bounds the entries of decoded, which would otherwise keep those of removed resources.
const maxDecoded = 1024

// decoded holds the record that ObserveShared last read from each path. Status checks still read the
// file every time, but decode it only after a change.
var decoded struct {
	sync.Mutex
	byPath map[string]decodedFile
}

type decodedFile struct {
	content []byte
	record  any
}

// readShared is like Read, but its result may share maps and pointers with earlier results.
func (b Book[R, P]) readShared(p Place) (R, error) {
	path := p.At(string(b))
	decoded.Lock()
	last := decoded.byPath[path]
	decoded.Unlock()
	if r, ok := last.record.(R); ok && hasContent(path, last.content) {
		return r, nil
	}
	r, content, err := b.read(path)
	if err != nil || content == nil {
		return r, err
	}
	decoded.Lock()
	defer decoded.Unlock()
	if decoded.byPath == nil || len(decoded.byPath) >= maxDecoded {
		decoded.byPath = map[string]decodedFile{}
	}
	decoded.byPath[path] = decodedFile{content, r}
	return r, nil
}

// hasContent compares a file with want in three system calls, where os.ReadFile makes ten.
func hasContent(path string, want []byte) bool {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	got := make([]byte, len(want)+1)
	n, err := unix.Read(fd, got)
	return err == nil && bytes.Equal(got[:n], want)
}
