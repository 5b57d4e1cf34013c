// Package textfile normalizes text as editors and spreadsheets save it.
package textfile

import (
	"bytes"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Normalize returns data as UTF-8 with LF line ends and no byte order mark. It accepts
// UTF-8 and UTF-16 with a byte order mark, and reads anything else as Windows-1252.
func Normalize(data []byte) []byte {
	if !utf8.Valid(data) {
		// The error can be ignored, because the decoders replace invalid input instead of failing.
		data, _, _ = transform.Bytes(unicode.BOMOverride(charmap.Windows1252.NewDecoder()), data)
	}
	data = bytes.TrimLeft(data, "\ufeff")
	if bytes.IndexByte(data, '\r') < 0 {
		return data
	}
	return bytes.ReplaceAll(bytes.ReplaceAll(data, []byte("\r\n"), []byte("\n")), []byte("\r"), []byte("\n"))
}
