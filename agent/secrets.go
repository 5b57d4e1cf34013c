package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/secrets"
	"github.com/forestall/forestall/agent/internal/uplink"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
)

// secretsDir returns the directory of the generated secrets, or "" without a data directory.
func (c Config) secretsDir() secrets.Dir {
	dir, err := filepath.Abs(filepath.Join(c.DataDir, "secrets"))
	if err != nil || c.DataDir == "" {
		return ""
	}
	return secrets.Dir(dir)
}

// CurrentPassword returns the password with which a router logs in for a client that has presented one.
func (c Config) CurrentPassword(group forestall.GroupID, user, presented string) string {
	return c.secretsDir().CurrentPassword(group, user, presented)
}

func (a *Agent) newSecrets(servers *uplink.Servers) *secrets.Keeper {
	return secrets.New(secrets.Config{
		Dir: a.cfg.secretsDir(), Assignment: a.assignments.Current, Sync: servers.SyncSecrets, Check: a.checkPassword, Log: a.log,
		// a.watchers is not set yet, because the runner needs the secrets.
		Changed: func(group forestall.GroupID) { a.watchers.ReloadNow(group) },
	})
}

// checkPassword has a local resource's driver log in to the account of a spec field.
func (a *Agent) checkPassword(ctx context.Context, as assignment.Assigned, field string) error {
	spec, err := a.cfg.allowPolicy().Restrict(as.Spec)
	if err != nil {
		return err
	}
	checker, can := a.parts.Drivers[spec.Driver].(drivers.PasswordChecker)
	i := slices.IndexFunc(spec.Accounts(), func(account forestall.Account) bool { return account.Field == field })
	if !can || i < 0 {
		return fmt.Errorf("driver %s cannot check %s: %w", spec.Driver, field, errors.ErrUnsupported)
	}
	return checker.CheckPassword(ctx, as.Restricted(spec).Ref(a.dir, a.cfg.Address), spec.Accounts()[i])
}

// usableForTakeover returns the spec with which this node checks whether it could take over a group.
func (a *Agent) usableForTakeover(id forestall.ResourceID, spec forestall.GroupSpec) (forestall.GroupSpec, error) {
	usable, err := a.runner.Usable(id, spec)
	if err != nil || len(spec.SecretNames()) == 0 ||
		slices.ContainsFunc(a.assignments.Current().Own(), func(as assignment.Assigned) bool { return as.Resource.Group == spec.ID }) {
		return usable, err
	}
	return a.cfg.secretsDir().WithStandIns(usable)
}
