package gossip

import (
	"bytes"
	"errors"
	"slices"
)

// SetKeys replaces the keys of a running member. The first one encrypts, and all of
// them decrypt.
func (g *Gossip) SetKeys(keys [][]byte) error {
	if len(keys) == 0 {
		return errors.New("no gossip key was given")
	}
	var errs []error
	for _, key := range keys {
		errs = append(errs, g.keyring.AddKey(key))
	}
	errs = append(errs, g.keyring.UseKey(keys[0]))
	// Remove keys in reverse order. RemoveKey shifts the later keys in a slice that receivers
	// read without a lock, and removing the last key shifts nothing.
	for _, old := range slices.Backward(slices.Clone(g.keyring.GetKeys())) {
		if !slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, old) }) {
			errs = append(errs, g.keyring.RemoveKey(old))
		}
	}
	return errors.Join(errs...)
}

// UpdateKey is like SaveKey, but writes nothing if dir already has the key.
func UpdateKey(dir string, key []byte) error {
	if old, err := LoadKey(dir); err == nil && bytes.Equal(old, key) {
		return nil
	}
	return SaveKey(dir, key)
}
