// Command shop is a small HTTP service for trying out Forestall. It stores items on
// disk, has a steady working set, exports Prometheus metrics and writes a log. It
// includes its own load generator and fault injector. It does not import Forestall,
// and any other program could replace it.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	verbs := map[string]func(context.Context, []string) error{"serve": serve, "load": load, "watch": watch, "inject": inject}
	if len(os.Args) < 2 || verbs[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: shop serve|load|watch|inject -h")
		os.Exit(2)
	}
	if err := verbs[os.Args[1]](ctx, os.Args[2:]); err != nil {
		fmt.Fprintf(os.Stderr, "shop %s: %v\n", os.Args[1], err)
		os.Exit(1)
	}
}
