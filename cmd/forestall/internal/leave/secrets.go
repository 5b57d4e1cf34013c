package leave

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// secretNames begin the names of the files and directories with keys or secrets, and those of their temporary copies.
// The Raft logs and the assignment contain specs, and the former also the keys after a rotation.
var secretNames = []string{"ca.key", "node.key", "gossip.key", "keyring.json", "server.pem", "secrets", "raft", "assignment"}

// deleteSecrets removes the keys and secrets from the files that a host has moved to archive.
func deleteSecrets(archive string) error {
	return filepath.WalkDir(archive, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := strings.TrimPrefix(e.Name(), ".")
		if !slices.ContainsFunc(secretNames, func(secret string) bool { return name == secret || strings.HasPrefix(name, secret+".") }) {
			return nil
		}
		if err := os.RemoveAll(path); err != nil || !e.IsDir() {
			return err
		}
		return fs.SkipDir
	})
}
