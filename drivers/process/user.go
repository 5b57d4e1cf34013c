package process

import (
	"errors"
	"io/fs"
	"os"
	"os/user"
	"syscall"

	"github.com/forestall/forestall/drivers/owned"
)

// accountOf returns the account named by process.os_user. An empty name, or the
// agent's own, returns an account with SwitchTo unset.
func accountOf(name string) (owned.Account, error) {
	if name == "" || name == "root" && os.Geteuid() == 0 {
		return owned.Account{}, nil
	}
	return owned.AccountOf(name, "")
}

// grantData makes a the owner of the data directory and its contents. The
// directory itself changes last, so an interrupted call is completed by the next.
func grantData(a owned.Account, p owned.Place) error {
	if !a.SwitchTo {
		return nil
	}
	if err := errors.Join(os.Chmod(p.String(), 0o711), a.Enter(p.String())); err != nil {
		return err
	}
	if st, err := os.Stat(p.Data()); err != nil || int(st.Sys().(*syscall.Stat_t).Uid) == a.UID {
		return err
	}
	root, err := os.OpenRoot(p.Data()) // links made by the workload must not lead outside
	if err != nil {
		return err
	}
	err = fs.WalkDir(root.FS(), ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || path == "." {
			return err
		}
		return root.Lchown(path, a.UID, a.GID)
	})
	if err == nil {
		err = errors.Join(root.Chmod(".", 0o700), root.Chown(".", a.UID, a.GID))
	}
	return errors.Join(err, root.Close())
}

// become switches the calling process to the named user permanently.
func become(name string) error {
	a, err := accountOf(name)
	if err != nil || !a.SwitchTo {
		return err
	}
	var groups []int
	for _, g := range a.Attributes().Credential.Groups {
		groups = append(groups, int(g))
	}
	return errors.Join(syscall.Setgroups(groups), syscall.Setgid(a.GID), syscall.Setuid(a.UID))
}

// loginEnvironment returns the variables that describe the named user.
func loginEnvironment(name string) (map[string]string, error) {
	if name == "" {
		return nil, nil
	}
	u, err := user.Lookup(name)
	if err != nil {
		return nil, err
	}
	return map[string]string{"HOME": u.HomeDir, "USER": name, "LOGNAME": name}, nil
}
