package consolidate

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	_ "embed"
	"encoding/json"
	"fmt"
	"io"
	"sync"
)

// shipped is the model written by `make train`.
//
//go:embed learned.json.gz
var shipped []byte

// Shipped returns the model embedded in this release.
func Shipped() (*Learned, error) { return Read(bytes.NewReader(shipped)) }

var shippedVersion = sync.OnceValue(func() string {
	l, err := Shipped()
	if err != nil {
		return ""
	}
	return l.Version
})

// IsShipped reports whether version names the anomaly model of this release.
func IsShipped(version string) bool { return version == shippedVersion() }

// Read decodes and validates a model written by [Learned.Write].
func Read(r io.Reader) (*Learned, error) { return read(r, 64<<20) }

// read decodes a model whose uncompressed JSON is limited to most bytes.
func read(r io.Reader, most int64) (*Learned, error) {
	z, err := gzip.NewReader(r)
	if err != nil {
		return nil, fmt.Errorf("read a model: %w", err)
	}
	l := new(Learned)
	if err := json.NewDecoder(io.LimitReader(z, most)).Decode(l); err != nil {
		return nil, fmt.Errorf("read a model: %w", err)
	}
	if err := l.Check(); err != nil {
		return nil, fmt.Errorf("read a model: %w", err)
	}
	return l, nil
}

// Hash returns a version derived from l's content. The same training data yields the
// same version.
func (l *Learned) Hash() (string, error) {
	nameless := *l
	nameless.Version = ""
	b, err := json.Marshal(nameless)
	if err != nil {
		return "", fmt.Errorf("hash a model: %w", err)
	}
	return fmt.Sprintf("learned/%.4x", sha256.Sum256(b)), nil
}

// Write writes l as gzipped JSON: the same bytes for the same model.
func (l *Learned) Write(w io.Writer) error {
	z := gzip.NewWriter(w)
	if err := json.NewEncoder(z).Encode(l); err != nil {
		return fmt.Errorf("write a model: %w", err)
	}
	return z.Close()
}
