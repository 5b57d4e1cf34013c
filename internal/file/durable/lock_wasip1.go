package durable

import (
	"io"
	"os"
)

// Lock only opens the file, because WASI has neither file locks nor other processes.
func Lock(path string) (io.Closer, error) { return os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600) }
