package bubble

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/agent"
)

func (a *Agent) acceptShutdowns(ctx context.Context, handle func(agent.Shutdown) error) error {
	a.shutdown.Store(&handle)
	<-ctx.Done()
	return nil
}

// ShutDown does what forestall-agent shutdown does, and returns its output. The host stays up
// until Crash is called.
func (a *Agent) ShutDown(timeout time.Duration) (string, error) {
	var mu sync.Mutex // guards lines
	var lines []string
	err := (*a.shutdown.Load())(agent.Shutdown{Timeout: timeout, Progress: func(message string) {
		mu.Lock()
		defer mu.Unlock()
		lines = append(lines, message)
	}})
	return strings.Join(lines, "\n"), err
}
