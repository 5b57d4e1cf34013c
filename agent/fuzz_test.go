package agent

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/spec/conf"
)

func FuzzConfig(f *testing.F) {
	files, _ := filepath.Glob("testdata/bad/*.yaml")
	for _, name := range append(files, "testdata/good.yaml") {
		data, err := os.ReadFile(name)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		c := DefaultConfig()
		if conf.Decode("fuzz", data, &c) != nil {
			return
		}
		err := c.Check()
		if _, named := errors.AsType[forestall.FieldErrors](err); err != nil && !named {
			t.Errorf("%q: %v names no field", data, err)
		}
	})
}
