// Package remedy runs the command of a remedy. The command inherits only PATH from the agent's
// environment.
package remedy

import (
	"context"
	"os"

	"github.com/forestall/forestall/internal/host/command"
)

// maxOutput is how much of the end of a command's output its result includes, in bytes.
const maxOutput = 1000

// Run runs a remedy command as user, and returns the end of its output.
func Run(ctx context.Context, args []string, user string) (string, error) {
	c, output := command.New(ctx, args), &tail{}
	c.Stdout, c.Stderr, c.Dir, c.Env = output, output, "/", []string{"PATH=" + os.Getenv("PATH")}
	if err := command.SetUser(c, user); err != nil {
		return "", err
	}
	// c.Run also fails if the command succeeds and leaves a daemon that holds its output.
	if err := c.Run(); err != nil && (c.ProcessState == nil || !c.ProcessState.Success()) {
		return string(*output), err
	}
	return string(*output), nil
}

// tail keeps the last maxOutput bytes that are written to it.
type tail []byte

func (t *tail) Write(p []byte) (int, error) {
	*t = append(*t, p...)
	*t = (*t)[max(0, len(*t)-maxOutput):]
	return len(p), nil
}
