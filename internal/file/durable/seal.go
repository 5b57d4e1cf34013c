package durable

import (
	"bytes"
	"errors"
	"hash/crc32"
	"slices"
)

// ErrDamaged is returned by Unseal on a checksum mismatch.
var ErrDamaged = errors.New("damaged on disk: checksum mismatch")

// sealSize is the length of the checksum: 32 bits encoded as spaces and tabs, and a newline.
const sealSize = 33

// Seal appends a checksum to data. The checksum is encoded as white space, so that jq
// and older releases can still read a JSON file.
func Seal(data []byte) []byte {
	sum := crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli))
	out := slices.Grow(bytes.Clone(data), sealSize)
	for i := range 32 {
		out = append(out, " \t"[sum>>i&1])
	}
	return append(out, '\n')
}

// Unseal verifies and removes the checksum added by Seal, or returns ErrDamaged. Data
// without a checksum, as older releases wrote it, is returned unchanged.
func Unseal(data []byte) ([]byte, error) {
	body := data[:max(0, len(data)-sealSize)]
	blank := 0
	for _, b := range data[len(body):] {
		if b == ' ' || b == '\t' || b == '\n' {
			blank++
		}
	}
	if blank < sealSize-1 { // a checksum with one corrupt byte is still recognized
		return data, nil
	}
	if !bytes.Equal(Seal(body), data) {
		return nil, ErrDamaged
	}
	return body, nil
}
