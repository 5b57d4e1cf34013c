// Command wasi runs a WebAssembly test binary deterministically. The clock is
// simulated, and a seed determines all randomness, including the order of goroutines,
// select cases and map iteration.
//
//	bin/replay -runtime 7 bin/replay.wasm -test.run TestScenario -seed 3
//	bin/replay -runtime 1 -search 100 bin/replay.wasm -test.run TestScenario -seed 3
//
// The second example tries 100 runtime seeds and stops at the first failure. The
// command needs wazero, which is not a dependency of the main module; make replay
// builds it with tools/wazero.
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
	seed := flag.Uint64("runtime", 1, "seed for the Go runtime's randomness")
	search := flag.Uint64("search", 1, "number of consecutive seeds to try; stops at the first failure")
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
