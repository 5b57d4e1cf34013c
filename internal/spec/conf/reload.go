//go:build !wasip1

package conf

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
)

// Reload rereads the configuration on each SIGHUP and passes it to use, until ctx is
// done. An invalid file is logged and ignored.
func Reload[C any](ctx context.Context, read func() (C, error), use func(C), log *slog.Logger) {
	hup := make(chan os.Signal, 1)
	signal.Notify(hup, syscall.SIGHUP)
	defer signal.Stop(hup)
	for {
		select {
		case <-ctx.Done():
			return
		case <-hup:
		}
		cfg, err := read()
		if err != nil {
			log.Error("failed to reload the configuration", "err", err)
			continue
		}
		use(cfg)
	}
}
