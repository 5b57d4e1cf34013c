package main

import (
	"fmt"
	"os"
	"os/user"

	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/file/textfile"
	"github.com/forestall/forestall/internal/host/command"
	"github.com/forestall/forestall/internal/install/setup"
)

// confine applies the configuration's limits on specs to this process, and gives cfg the defaults of an agent that is root.
func confine(cfg *agent.Config) error {
	if os.Geteuid() == 0 {
		name := setup.WorkloadUser
		if _, err := user.Lookup(name); err != nil {
			name = "nobody"
		}
		cfg.Defaults = agent.NewSafeDefaults(cfg.DataDir, name)
		cfg.Defaults.OnEnforce = func() error { return useWorkloadUser(cfg.DefaultUser()) }
	}
	textfile.SetGuard(cfg.PermitTarget)
	return useWorkloadUser(cfg.DefaultUser())
}

// useWorkloadUser makes exec probes and password commands run as the named user.
func useWorkloadUser(name string) error {
	if name == "" {
		return nil
	}
	u, err := user.Lookup(name)
	if err != nil {
		return fmt.Errorf("workload_user: %w; create it with: useradd --system %s", err, name)
	}
	a, err := owned.AccountOf(name, "")
	if err != nil {
		return fmt.Errorf("workload_user: %w", err)
	}
	command.SetWorkloadUser(&command.User{Name: name, Home: u.HomeDir, Credential: a.Attributes().Credential})
	return nil
}
