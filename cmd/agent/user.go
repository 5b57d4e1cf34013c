package main

import (
	"fmt"
	"os/user"

	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/command"
)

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
