package gossip

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/forestall/forestall/internal/file/durable"
)

// The files of the key and of its checksum. Without a checksum, a corrupt key would look
// valid, and peers would silently ignore the member.
const (
	keyFile = "gossip.key"
	sumFile = "gossip.key.crc32c"
)

func sumOf(key []byte) []byte {
	return fmt.Appendf(nil, "%08x\n", crc32.Checksum(key, crc32.MakeTable(crc32.Castagnoli)))
}

// SaveKey writes the key into dir.
func SaveKey(dir string, key []byte) error {
	sum := filepath.Join(dir, sumFile)
	if err := durable.Remove(sum); err != nil { // before the key changes
		return err
	}
	if err := durable.WriteFile(filepath.Join(dir, keyFile), key, 0o600); err != nil {
		return err
	}
	return durable.WriteFile(sum, sumOf(key), 0o600)
}

// LoadKey reads the key of dir, and compares its checksum where there is one.
func LoadKey(dir string) ([]byte, error) {
	path := filepath.Join(dir, keyFile)
	key, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read the gossip key: %w", err)
	}
	if len(key) != KeySize {
		return nil, fmt.Errorf("%s has %d bytes: %d are needed", path, len(key), KeySize)
	}
	sum, err := os.ReadFile(filepath.Join(dir, sumFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return key, nil
	case err != nil:
		return nil, fmt.Errorf("read the gossip key: %w", err)
	case string(sum) != string(sumOf(key)):
		return nil, fmt.Errorf("%s or %s is damaged; copy both from another host of the cluster", path, sumFile)
	}
	return key, nil
}
