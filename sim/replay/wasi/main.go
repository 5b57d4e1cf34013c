// Command wasi runs a test binary that was built for WebAssembly, again and again
// the same: the clock that it sees is its own, and all chance comes from a seed, with
// which Go orders goroutines, selects and maps too.
//
//	bin/replay -runtime 7 bin/replay.wasm -test.run TestStory -seed 3
//	bin/replay -runtime 1 -search 100 bin/replay.wasm -test.run TestStory -seed 3
//
// The second tries a hundred seeds of chance and stops at the first with which the
// test fails. It needs wazero, which is not in the module that ships: make replay
// builds it with that of tools/wazero.
package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
)

func main() {
	seed := flag.Uint64("runtime", 1, "the seed of all that Go leaves to chance")
	search := flag.Uint64("search", 1, "try so many seeds from there, until one fails")
	flag.Parse()
	if flag.NArg() == 0 {
		fmt.Fprintln(os.Stderr, "replay: name a test binary that was built for wasip1/wasm: make replay does both")
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	m, err := open(ctx, flag.Arg(0))
	if err != nil {
		fmt.Fprintln(os.Stderr, "replay:", err)
		os.Exit(2)
	}
	for s := *seed; s < *seed+*search; s++ {
		var out bytes.Buffer
		code, err := m.run(ctx, s, &out, flag.Args()[1:]...)
		if code != 0 || err != nil || *search == 1 {
			fmt.Printf("%sruntime seed %d: exit code %d\n", out.String(), s, code)
		}
		if err != nil {
			fmt.Fprintln(os.Stderr, "replay:", err)
			os.Exit(2)
		}
		if code != 0 {
			os.Exit(1)
		}
	}
	if *search > 1 {
		fmt.Printf("%d runtime seeds from %d: none fails\n", *search, *seed)
	}
}
