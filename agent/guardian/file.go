package guardian

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"strings"

	"github.com/forestall/forestall"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// file is what the guard file holds.
type file struct {
	// Blind is true if an earlier file was unreadable. The epochs of groups that are not
	// listed here are then unknown.
	Blind  bool                       `json:"blind,omitempty"`
	Groups map[forestall.GroupID]kept `json:"groups"`
}

// kept is a Group in the file, with what a later release wrote there: an agent of the
// last one may be put back in between, and must not make the next one forget a promise.
type kept Group

func (k kept) MarshalJSON() ([]byte, error) {
	type plain kept
	b, err := json.Marshal(plain(k))
	if err == nil && k.later != "" {
		b = append(append(b[:len(b)-1], ','), k.later[1:]...) // two objects, neither empty
	}
	return b, err
}

func (k *kept) UnmarshalJSON(data []byte) error {
	type plain kept
	later := map[string]json.RawMessage{}
	if err := errors.Join(json.Unmarshal(data, (*plain)(k)), json.Unmarshal(data, &later)); err != nil {
		return err
	}
	for f := range reflect.TypeFor[Group]().Fields() {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		maps.DeleteFunc(later, func(k string, _ json.RawMessage) bool { return strings.EqualFold(k, name) })
	}
	if len(later) == 0 {
		return nil
	}
	b, err := json.Marshal(later)
	k.later = string(b)
	return err
}

// encode writes f as a checksum line and JSON, the reverse of decode.
func encode(f file) ([]byte, error) {
	body, err := json.Marshal(f)
	if err != nil {
		return nil, fmt.Errorf("encode the guard file: %w", err)
	}
	return fmt.Appendf(nil, "forestall.guard/v1 %08x\n%s\n", crc32.Checksum(body, castagnoli), body), nil
}

// decode refuses anything that encode did not write: a guard file is whole or
// it is unreadable.
func decode(data []byte) (f file, err error) {
	const head = len("forestall.guard/v1 00000000\n")
	if len(data) <= head+1 || data[len(data)-1] != '\n' {
		return f, fmt.Errorf("guard file is truncated (%d bytes)", len(data))
	}
	body := data[head : len(data)-1]
	if string(data[:head]) != fmt.Sprintf("forestall.guard/v1 %08x\n", crc32.Checksum(body, castagnoli)) {
		return f, errors.New("guard file: wrong version or checksum")
	}
	if err := json.Unmarshal(body, &f); err != nil {
		return file{}, fmt.Errorf("guard file: %w", err)
	}
	return f, nil
}

// load reads the guard file. None at all is a new guardian; any other fault is
// an error, and its groups must be taken for unknown.
func load(path string) (file, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return file{}, nil
	}
	if err != nil {
		return file{}, fmt.Errorf("read the guard file: %w", err)
	}
	return decode(data)
}
