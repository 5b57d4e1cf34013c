//go:build wazero

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/imports/wasi_snapshot_preview1"
	"github.com/tetratelabs/wazero/sys"
)

// machine is a compiled WebAssembly binary.
type machine struct {
	runtime wazero.Runtime
	module  wazero.CompiledModule
}

// open compiles the binary at path, and caches the result in a directory next to it.
func open(ctx context.Context, path string) (*machine, error) {
	code, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	cache, err := wazero.NewCompilationCacheWithDir(filepath.Join(filepath.Dir(path), "wazero"))
	if err != nil {
		return nil, err
	}
	m := &machine{runtime: wazero.NewRuntimeWithConfig(ctx, wazero.NewRuntimeConfig().WithCompilationCache(cache).WithCloseOnContextDone(true))}
	if _, err := wasi_snapshot_preview1.Instantiate(ctx, m.runtime); err != nil {
		return nil, err
	}
	if m.module, err = m.runtime.CompileModule(ctx, code); err != nil {
		return nil, fmt.Errorf("compile %s: %w", path, err)
	}
	return m, nil
}

// run runs the binary with its own file system, clock and random source, and returns its exit
// code.
func (m *machine) run(ctx context.Context, seed uint64, out io.Writer, args ...string) (code uint32, err error) {
	dir, err := os.MkdirTemp("", "replay")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	var key [32]byte
	binary.LittleEndian.PutUint64(key[:], seed)
	now := int64(1) // nanoseconds; each read advances it by one microsecond
	readClock := func() int64 { now += 1000; return now }
	cfg := wazero.NewModuleConfig().
		WithArgs(append([]string{"replay.test"}, args...)...).
		WithEnv("TMPDIR", "/").WithEnv("PWD", "/").
		WithFSConfig(wazero.NewFSConfig().WithDirMount(dir, "/")).
		WithStdout(out).WithStderr(out).
		WithRandSource(rand.NewChaCha8(key)).
		WithNanotime(readClock, 1).
		WithWalltime(func() (int64, int32) { t := readClock(); return 946684800 + t/1e9, int32(t % 1e9) }, 1).
		WithNanosleep(func(ns int64) { now += ns })
	mod, err := m.runtime.InstantiateModule(ctx, m.module, cfg.WithName(""))
	if mod != nil {
		err = errors.Join(err, mod.Close(ctx))
	}
	if exit, ok := errors.AsType[*sys.ExitError](err); ok {
		return exit.ExitCode(), nil
	}
	return 0, err
}
