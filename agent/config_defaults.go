package agent

import (
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/forestall/forestall/agent/internal/identity"
	"github.com/forestall/forestall/internal/file/durable"
)

// SafeDefaults are the restrictions of an agent that runs as root, where its configuration has none. A node that joined
// before 0.6.0 enforces them once the leader has found that no group depends on their absence.
type SafeDefaults struct {
	// User is the default of workload_user.
	User string
	// OnEnforce is called when a running agent begins to enforce them.
	OnEnforce func() error

	file     string
	enforced atomic.Bool
}

// NewSafeDefaults reads the state of the node whose data is in dataDir.
func NewSafeDefaults(dataDir, user string) *SafeDefaults {
	d := &SafeDefaults{User: user, file: filepath.Join(dataDir, identity.SafeDefaultsFile)}
	_, unmarked := os.Stat(d.file)
	_, unknown := os.Stat(filepath.Join(dataDir, identity.File))
	d.enforced.Store(!os.IsNotExist(unmarked) || os.IsNotExist(unknown))
	return d
}

// Enforced reports whether the defaults apply.
func (d *SafeDefaults) Enforced() bool { return d.enforced.Load() }

func (d *SafeDefaults) enforce() error {
	if err := durable.WriteFile(d.file, nil, 0o600); err != nil {
		return err
	}
	if d.enforced.Store(true); d.OnEnforce != nil {
		return d.OnEnforce()
	}
	return nil
}
