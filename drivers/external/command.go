package external

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/ready"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/command"
)

func account(name string) (owned.Account, error) {
	if name == "" || name == "root" && os.Geteuid() == 0 {
		return owned.Account{}, nil
	}
	return owned.AccountOf(name, "")
}

func checkCommands(f *drivers.Faults, x *forestall.ExternalSpec) {
	for field, args := range map[string][]string{"external.activate": x.Activate, "external.deactivate": x.Deactivate} {
		if len(args) == 0 {
			continue
		}
		if _, err := exec.LookPath(args[0]); err != nil {
			f.AddMissing(field, args[0], "install the program on this node, or correct its path (%v)", err)
		}
	}
	if _, err := account(x.OSUser); err != nil {
		f.Add("external.os_user", x.OSUser, "name a user that the agent can switch to (%v)", err)
	}
}

// variables returns the values of ${...} in the activate and deactivate commands.
func (r record) variables(ref drivers.Ref) forestall.Variables {
	variables := ready.Variables(ref, r.Endpoint)
	variables["epoch"], variables["name"] = strconv.FormatUint(ref.Epoch, 10), cmp.Or(r.Name, r.Endpoint)
	return variables
}

// runCommand runs the activate or deactivate command and describes the result.
func runCommand(ctx context.Context, ref drivers.Ref, r record, action string, args []string) (string, error) {
	if len(args) == 0 {
		return "the group has no " + action + " command", nil
	}
	variables := r.variables(ref)
	args, err := variables.ExpandAll(args)
	user, userErr := account(ref.Spec.External.OSUser)
	if err = cmp.Or(err, userErr); err != nil {
		return "", fmt.Errorf("external.%s: %w", action, err)
	}
	output := &command.Output{Most: 512}
	c := command.New(ctx, args)
	c.Stdout, c.Stderr, c.SysProcAttr.Credential = output, output, user.Attributes().Credential
	c.Dir, c.Env = "/", []string{"PATH=" + os.Getenv("PATH")}
	for name, value := range variables {
		c.Env = append(c.Env, "FORESTALL_"+strings.ToUpper(name)+"="+value)
	}
	ref.Report(0, "running the "+action+" command")
	// Check the exit status, because Run also returns an error if a successful command leaves a
	// daemon that keeps its output pipe open.
	if err := c.Run(); err != nil && (c.ProcessState == nil || !c.ProcessState.Success()) {
		return "", fmt.Errorf("the %s command failed: %w; output: %s", action, err, forestall.QuoteOutput(output.String()))
	}
	return fmt.Sprintf("ran the %s command in epoch %d", action, ref.Epoch), nil
}
