package systemd

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers/owned"
)

// Stop fences the unit of the resource in dir for the guardian, without the agent. It
// leaves a unit without a start gate alone: Monitor reports such a unit as unfenceable,
// so the expiry of its lease is never used as proof.
func Stop(ctx context.Context, dir string) error {
	r, err := stateFile.Read(owned.PlaceOf(dir))
	if err != nil {
		r = recordOf(dir).withPermit().withDropIn()
	}
	if !r.Gated {
		return err
	}
	return r.fence(ctx)
}

// Locate reads dir and returns a Killer for its unit.
func Locate(dir string) (owned.Killer, error) {
	r, err := stateFile.Read(owned.PlaceOf(dir))
	return r.kill, err
}

// DefaultKiller returns a Killer for a unit whose directory could not be read.
func DefaultKiller(dir string) owned.Killer { return recordOf(dir).kill }

func recordOf(dir string) record {
	return record{Entry: owned.Entry{Resource: forestall.ResourceID(filepath.Base(dir))}}
}

// withPermit completes r from its permit, which is in memory and names the unit.
func (r record) withPermit() record {
	for _, path := range []string{r.pending(), r.permit()} {
		if name, err := os.ReadFile(path); err == nil && len(name) > 0 {
			r.Unit, r.Gated = string(name), true
		}
	}
	return r
}

// withDropIn completes r from its start gate, which remains after the permit is revoked.
func (r record) withDropIn() record {
	if r.Gated {
		return r
	}
	paths, _ := filepath.Glob(record{Unit: "*.service"}.dropIn()) // the pattern is valid
	for _, path := range paths {
		if content, err := os.ReadFile(path); err == nil && strings.Contains(string(content), " "+r.permit()+"\n") {
			r.Unit, r.Gated = strings.TrimSuffix(filepath.Base(filepath.Dir(path)), ".d"), true
		}
	}
	return r
}

func (r record) kill(ctx context.Context) error {
	if r = r.withPermit(); !r.Gated {
		return nil
	}
	return r.fence(ctx)
}

func (r record) fence(ctx context.Context) error {
	var systemd manager
	defer systemd.close()
	// The first two steps do not depend on a responsive systemd.
	return errors.Join(r.revoke(), kill(ctx, r.Cgroup), systemd.stopWithCompanions(ctx, r, 0))
}
