package agent

import (
	"context"
	"os"

	"github.com/forestall/forestall/internal/host/command"
)

// maxRemedyOutput is how much of the end of a command's output its result includes, in bytes.
const maxRemedyOutput = 1000

// runRemedy runs a remedy command as user, and returns the end of its output.
func (a *Agent) runRemedy(ctx context.Context, args []string, user string) (string, error) {
	if a.parts.Remedy != nil {
		return a.parts.Remedy(ctx, args)
	}
	c, output := command.New(ctx, args), &tail{}
	c.Stdout, c.Stderr, c.Dir, c.Env = output, output, "/", []string{"PATH=" + os.Getenv("PATH")}
	if err := command.SetUser(c, user); err != nil {
		return "", err
	}
	// Run also fails if the command succeeds and leaves a daemon that holds its output.
	if err := c.Run(); err != nil && (c.ProcessState == nil || !c.ProcessState.Success()) {
		return string(*output), err
	}
	return string(*output), nil
}

// tail keeps the last maxRemedyOutput bytes that are written to it.
type tail []byte

func (t *tail) Write(p []byte) (int, error) {
	*t = append(*t, p...)
	*t = (*t)[max(0, len(*t)-maxRemedyOutput):]
	return len(p), nil
}
