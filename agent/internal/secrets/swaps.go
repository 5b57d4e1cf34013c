package secrets

import (
	"os"
	"path/filepath"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/db/overlap"
)

// swapDir has a file with a forestallpb.PasswordSwap for each routed group whose rotation is not finished.
func (d Dir) swapDir() string { return filepath.Join(string(d), "_swaps") }

// swap returns nil if the file is missing or damaged. The leader then sends it again.
func (d Dir) swap(group string) *forestallpb.PasswordSwap {
	swap := new(forestallpb.PasswordSwap)
	if data, err := os.ReadFile(filepath.Join(d.swapDir(), group)); err != nil || proto.Unmarshal(data, swap) != nil {
		return nil
	}
	return swap
}

// CurrentPassword returns the password with which a router logs in for a client that has presented one.
func (d Dir) CurrentPassword(group forestall.GroupID, user, presented string) string {
	if swap := d.swap(string(group)); swap != nil && swap.GetUser() == user {
		return overlap.Unwrap(swap.GetWrapped(), presented)
	}
	return presented
}

// routed returns the value of SyncSecretsRequest.Routed.
func (d Dir) routed(current *assignment.Assignment) map[string]uint64 {
	versions := map[string]uint64{}
	for _, r := range current.Routes {
		if group := string(r.Group); r.Listen.TerminatesPostgresTLS() && forestall.CheckName("", group) == nil {
			versions[group] = d.swap(group).GetVersion()
		}
	}
	return versions
}

// saveSwaps stores the swaps of the routed groups, and deletes all others.
func (d Dir) saveSwaps(routed map[string]uint64, swaps map[string]*forestallpb.PasswordSwap) error {
	files, _ := os.ReadDir(d.swapDir()) // it does not exist before the first swap
	for _, file := range files {
		if swaps[file.Name()] == nil {
			if err := os.Remove(filepath.Join(d.swapDir(), file.Name())); err != nil {
				return err
			}
		}
	}
	for group := range routed {
		if swaps[group] == nil {
			continue
		}
		data, err := proto.Marshal(swaps[group])
		if err == nil {
			err = os.MkdirAll(d.swapDir(), 0o700)
		}
		if err == nil {
			err = update(filepath.Join(d.swapDir(), group), data)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
