package conf

import (
	"errors"
	"fmt"
	"os"

	"github.com/forestall/forestall"
)

// ReadFile calls [Decode] on the file at path. Its errors include the path.
func ReadFile(path string, into any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("read the configuration: %w", err)
	}
	return Within(path, Decode(path, data, into))
}

// Within adds path to validation errors. It returns err unchanged if it is another
// kind of error or path is empty.
func Within(path string, err error) error {
	if errs, ok := errors.AsType[forestall.FieldErrors](err); ok && path != "" {
		return fmt.Errorf("%s:\n%w", path, errs)
	}
	return err
}
