// Command ledger is the workload of the database demo. It writes to PostgreSQL, checks
// at the end that every acknowledged write is present, and injects faults. It starts
// no server and does not depend on Forestall.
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
	verbs := map[string]func(context.Context, []string) error{"load": load, "watch": watch, "inject": inject, "node": node, "keep": superviseSyncs}
	if len(os.Args) < 2 || verbs[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "usage: ledger load|watch|inject|node -h")
		os.Exit(2)
	}
	if err := verbs[os.Args[1]](ctx, os.Args[2:]); err != nil {
		fmt.Fprintf(os.Stderr, "ledger %s: %v\n", os.Args[1], err)
		os.Exit(1)
	}
}

// dsn returns the connection string for a role.
func dsn(role, address string) string {
	return "postgres://" + role + "@" + address + "/postgres?sslmode=disable"
}
