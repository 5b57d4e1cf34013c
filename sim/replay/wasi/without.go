//go:build !wazero

package main

import (
	"context"
	"errors"
	"io"
)

type machine struct{}

var errWithout = errors.New("built without wazero; build it with make replay")

func open(context.Context, string) (*machine, error) { return nil, errWithout }

func (*machine) run(context.Context, uint64, io.Writer, ...string) (uint32, error) {
	return 0, errWithout
}
