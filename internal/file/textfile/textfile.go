// Package textfile reads text as editors save it: in UTF-8, or in UTF-16 with a byte order mark.
// It never guesses an encoding. Its errors do not quote the text, which may be secret.
package textfile

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// MaxSize is the size in bytes of the largest file that Read accepts.
const MaxSize = 1 << 20

// ErrTooLarge means that a file exceeds MaxSize.
var ErrTooLarge = fmt.Errorf("the file is larger than the limit of %d MiB", MaxSize>>20)

// ApplyBOM converts data to UTF-8 according to its byte order mark, and removes the mark. It
// validates nothing, which suits formats such as PEM that ignore the text around their content.
func ApplyBOM(data []byte) []byte {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), data) // invalid UTF-16 becomes U+FFFD
	return text
}

// Decode returns data as UTF-8 with LF line ends and no byte order mark. An error names the first
// line that is not valid text.
func Decode(data []byte) ([]byte, error) {
	text := bytes.ReplaceAll(bytes.ReplaceAll(ApplyBOM(data), []byte("\r\n"), []byte("\n")), []byte("\r"), []byte("\n"))
	if i := bytes.IndexByte(text, 0); i >= 0 {
		return nil, fmt.Errorf("line %d: contains a NUL byte, as binary files and UTF-16 without a byte order mark do; save the file as UTF-8", Line(text, i))
	}
	if i := bytes.IndexRune(text, utf8.RuneError); i >= 0 && !utf8.Valid(data) {
		return nil, fmt.Errorf("line %d: the text is not valid UTF-8 or UTF-16; save the file as UTF-8", Line(text, i))
	}
	return text, nil
}

// Line returns the number, from 1, of the line that contains text[offset].
func Line(text []byte, offset int) int { return 1 + bytes.Count(text[:offset], []byte("\n")) }

// Read decodes at most MaxSize bytes from r. Errors about the content start with name.
func Read(name string, r io.Reader) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, MaxSize+1))
	if err != nil {
		return nil, err
	}
	if len(data) > MaxSize {
		return nil, fmt.Errorf("%s: %w", name, ErrTooLarge)
	}
	if data, err = Decode(data); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return data, nil
}

// ReadFile calls [Read] on the file at path.
func ReadFile(path string) ([]byte, error) {
	f, err := open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close() //nolint:errcheck // the file was only read
	return Read(path, f)
}

// ReadBytes is like ReadFile, but does not decode the content.
func ReadBytes(path string) ([]byte, error) {
	f, err := open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close() //nolint:errcheck // the file was only read
	return io.ReadAll(io.LimitReader(f, MaxSize))
}

// ReadSecret returns the password or token in a file, without the line ends that follow it. Spaces
// may belong to a password, so they are kept. A blank file is an error.
func ReadSecret(path string) (string, error) {
	text, err := ReadFile(path)
	if err == nil && len(bytes.TrimSpace(text)) == 0 {
		return "", fmt.Errorf("%s is empty", path)
	}
	return strings.TrimRight(string(text), "\n"), err
}
