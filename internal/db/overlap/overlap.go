// Package overlap has what keeps a database's previous password valid until its rotation is finished (docs/adr/0370).
package overlap

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"errors"
	"io/fs"
	"os"
)

// File returns the path of the file with the predecessor of a generated password. No secret has such a name.
func File(passwordFile string) string { return passwordFile + "+previous" }

// Previous returns the predecessor of the password in a file, or "" if none is valid.
func Previous(passwordFile string) (string, error) {
	password, err := os.ReadFile(File(passwordFile))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return string(password), err
}

func cipherOf(password string) cipher.AEAD {
	key := sha256.Sum256([]byte("forestall password swap " + password))
	block, _ := aes.NewCipher(key[:])              // the size is valid
	aead, _ := cipher.NewGCMWithRandomNonce(block) // the block is from aes.NewCipher
	return aead
}

// Wrap encrypts the current password with the previous one. A router therefore learns it only from a client that could log in.
func Wrap(current, previous string) []byte {
	return cipherOf(previous).Seal(nil, nil, []byte(current), nil)
}

// Unwrap returns the current password if presented is the previous one, and otherwise presented.
func Unwrap(wrapped []byte, presented string) string {
	if current, err := cipherOf(presented).Open(nil, nil, wrapped, nil); err == nil {
		return string(current)
	}
	return presented
}
