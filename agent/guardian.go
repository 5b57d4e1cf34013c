package agent

import (
	"context"
	"log/slog"

	"github.com/forestall/forestall/agent/internal/guardianproc"
)

// GuardianProcess returns a Parts.Guardian that runs the guardian as a separate
// process, which outlives the agent. A running guardian is reused. argv returns the
// command line for a given state directory and socket.
func GuardianProcess(log *slog.Logger, argv func(dir, socket string) []string) func(dir string) (Guardian, func(context.Context) error, error) {
	return func(dir string) (Guardian, func(context.Context) error, error) {
		client, keep, err := guardianproc.Connect(dir, argv, log)
		if err != nil {
			return nil, nil, err
		}
		return client, keep, nil
	}
}
