// Package engine runs containers through the command line that Docker and Podman share. Only starts and
// clean-up use the engine. Finding and stopping a container's processes does not (docs/adr/0390).
package engine

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// queryWithin limits a call that only reads. It usually takes less than 100 ms.
const queryWithin = 10 * time.Second

// Engine is a host's Docker or Podman. It is safe for concurrent use.
type Engine struct {
	// Command is the engine's program and global options. If it is empty, docker or podman is found in PATH.
	Command []string
	// DataDir is the agent's data directory. Only containers of instances below it are ever removed.
	DataDir string

	pulls      pulls
	janitor    janitor
	rehearsals rehearsals
	watched    sync.Map // container ID to *watch
	reserved   sync.Map // the directories of running rehearsals
}

// CommandLine returns the command line that runs the engine with args.
func (e *Engine) CommandLine(args ...string) ([]string, error) {
	candidates, options := []string{"docker", "podman"}, []string(nil)
	if len(e.Command) > 0 {
		candidates, options = e.Command[:1], e.Command[1:]
	}
	if candidates[0] == "off" {
		return nil, errors.New("the agent has container_engine: [off]; change that, or exclude this node with hosts")
	}
	for _, name := range candidates {
		if program, err := exec.LookPath(name); err == nil && os.Geteuid() != 0 {
			return nil, errors.New("containers need an agent that runs as root")
		} else if err == nil {
			return slices.Concat([]string{program}, options, args), nil
		}
	}
	return nil, fmt.Errorf("%s was not found; install it, or set container_engine in the agent's configuration", strings.Join(candidates, " or "))
}

func (e *Engine) command(ctx context.Context, args ...string) (*exec.Cmd, error) {
	line, err := e.CommandLine(args...)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, line[0], line[1:]...)
	cmd.Dir, cmd.WaitDelay = "/", time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Env = slices.DeleteFunc(os.Environ(), func(pair string) bool { // Podman would act as the main process of the agent's unit
		return strings.HasPrefix(pair, "NOTIFY_SOCKET=") || strings.HasPrefix(pair, "INVOCATION_ID=")
	})
	return cmd, nil
}

// run returns the standard output of a call.
func (e *Engine) run(ctx context.Context, within time.Duration, input string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	cmd, err := e.command(ctx, args...)
	if err != nil {
		return "", err
	}
	var stdout, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(input), &stdout, &stderr
	switch err := cmd.Run(); {
	case err == nil:
		return strings.TrimSpace(stdout.String()), nil
	case ctx.Err() != nil:
		return "", fmt.Errorf("the container engine does not respond; check or restart its daemon (%w)", ctx.Err())
	default:
		return "", fmt.Errorf("the container engine reports: %s", cmp.Or(oneLine(stderr.String()), err.Error()))
	}
}

// oneLine returns the end of the engine's output, without warnings and hints.
func oneLine(output string) string {
	var words []string
	for line := range strings.Lines(output) {
		if !containsAny(line, "--help'", "error: failed to start containers", "level=warning", "warning: ") {
			words = append(words, strings.Fields(line)...)
		}
	}
	text := strings.Join(words, " ")
	return strings.ToValidUTF8(text[max(0, len(text)-500):], "")
}

// inspect decodes the descriptions of images or containers.
func inspect[T any](ctx context.Context, e *Engine, kind string, names ...string) (all []T, _ error) {
	if len(names) == 0 {
		return nil, nil
	}
	out, err := e.run(ctx, queryWithin, "", append([]string{kind, "inspect"}, names...)...)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal([]byte(out), &all); err != nil || len(all) != len(names) {
		return nil, errors.Join(fmt.Errorf("the container engine has returned an unexpected description of %s %s", kind, names[0]), err)
	}
	return all, nil
}
