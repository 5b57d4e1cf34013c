package cli

import (
	"os"

	"github.com/forestall/forestall/internal/install/setup"
)

// Getenv is like os.Getenv. If root has no HOME, as under cloud-init or in a systemd unit, it returns the
// directory in which forestall init and forestall join have stored root's login.
func Getenv(name string) string {
	value := os.Getenv(name)
	if name == "HOME" && value == "" && os.Geteuid() == 0 && setup.Exists(setup.RootContexts) {
		return "/root"
	}
	return value
}

// loginAdvice returns where a login is, for a user without one on a host that belongs to a cluster.
func loginAdvice() string {
	switch server := setup.Exists(setup.ConfigDir + "/server.yaml"); {
	case server && os.Geteuid() != 0:
		return "with sudo, because the setup of this host has logged in only root"
	case !server && setup.Exists(setup.ConfigDir+"/agent.yaml"):
		return "on a server's host, because the setup of an agent logs in no user"
	}
	return ""
}
