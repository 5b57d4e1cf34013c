package owned

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"reflect"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/file/kept"
	"github.com/forestall/forestall/internal/host/procset"
)

// Entry holds the fields common to all state files. A driver's record type embeds it.
type Entry struct {
	Resource forestall.ResourceID `json:"resource"` // the resource that owns the directory
	Group    forestall.GroupID    `json:"group"`
	Epoch    uint64               `json:"epoch"` // the highest epoch of any accepted task
	Task     forestall.TaskID     `json:"task"`  // the last accepted task
	Port     int                  `json:"port"`
	OwnData  bool                 `json:"own_data,omitempty"` // the driver created the data and may remove it
	Portless bool                 `json:"portless,omitempty"` // the resource is a worker
	// Refused is true if the last conclusive Provision declined to replace the data, which may be newer than
	// the source's or belong to an earlier cluster. Deprovision then keeps it.
	Refused bool `json:"refused,omitempty"`
}

func (e *Entry) entry() *Entry { return e }

// Mine returns an error if the directory belongs to another resource or the epoch of
// ref is stale.
func (e *Entry) Mine(ref drivers.Ref) error {
	switch {
	case e.Resource != "" && (e.Resource != ref.Resource || e.Group != ref.Group):
		return fmt.Errorf("%s belongs to resource %s of group %s: %w", ref.Dir, e.Resource, e.Group, forestall.ErrRefused)
	case ref.Epoch < e.Epoch:
		return fmt.Errorf("epoch %d is below the stored epoch %d: %w", ref.Epoch, e.Epoch, forestall.ErrStaleEpoch)
	}
	return nil
}

// Address returns the resource's host:port, or "" if it has no port yet. A worker has port 0.
func (e *Entry) Address(host string) string {
	if e.Portless {
		return net.JoinHostPort(host, "0")
	}
	return Address(host, e.Port)
}

// Book is the name of a driver's state file in a resource's directory. R is the record
// type stored in it and P is *R. Callers must serialize writes.
type Book[R any, P interface {
	*R
	entry() *Entry
}] string

// In reports whether the state file exists in p, which means that this driver manages
// the resource.
func (b Book[R, P]) In(p Place) bool {
	_, err := os.Stat(p.At(string(b)))
	return err == nil
}

// Read returns the stored record, or the zero record if the file does not exist.
func (b Book[R, P]) Read(p Place) (R, error) {
	r, _, err := b.read(p.At(string(b)))
	return r, err
}

func (Book[R, P]) read(path string) (r R, content []byte, err error) {
	content, err = os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil, nil
	}
	if err != nil {
		return r, nil, err
	}
	data, err := durable.Unseal(content)
	if err == nil {
		err = json.Unmarshal(data, &r)
	}
	if err != nil {
		return r, nil, fmt.Errorf("%s: %w", path, err)
	}
	return r, content, nil
}

// CheckUnused rejects a directory that has data or processes but no state file, such as that of a released
// server. Call it before Admit: once there is a state file, the rollback of the failed task would
// stop that server and delete its configuration.
func (b Book[R, P]) CheckUnused(p Place) error {
	if b.In(p) {
		return nil
	}
	used := func(path string) error {
		return fmt.Errorf("%s belongs to a server that Forestall does not manage, and was left unchanged; the next attempt uses another directory: %w", path, forestall.ErrRefused)
	}
	for _, path := range []string{p.Data(), p.Conf()} { // a released server may keep its data elsewhere
		if _, err := os.Lstat(path); err == nil {
			return used(path)
		}
	}
	marker := p.Marker() // an adopted server that the agent has restarted keeps it after its release
	marked, err := procset.Find(func(q procset.Proc) bool { return q.Bears(marker) })
	if len(marked) > 0 {
		return used(p.String())
	}
	return err
}

// CheckFence rejects the fence that rolls back a Provision which CheckUnused has rejected. It would stop
// the unmanaged server and claim its directory. An active resource is fenced even if its state file is lost.
func (b Book[R, P]) CheckFence(ref drivers.Ref) error {
	if ref.Role != forestall.RoleStandby {
		return nil
	}
	return ref.Wrap("fence", b.CheckUnused(PlaceOf(ref.Dir)))
}

// Admit accepts a task and durably stores its epoch. It fails without changing
// anything if the epoch is stale or the directory belongs to another resource.
func (b Book[R, P]) Admit(ref drivers.Ref) (R, error) {
	return b.AdmitAnd(ref, func(P) error { return nil })
}

// AdmitAnd is like Admit, and applies edit in the same write. If edit fails, nothing
// is stored.
func (b Book[R, P]) AdmitAnd(ref drivers.Ref, edit func(P) error) (R, error) {
	p := PlaceOf(ref.Dir)
	// The server's user must be able to traverse the directory, but not to list it.
	if err := os.MkdirAll(string(p), 0o711); err != nil {
		return *new(R), err
	}
	r, err := b.Read(p)
	if err != nil {
		return r, err
	}
	if err := P(&r).entry().Mine(ref); err != nil {
		return r, err
	}
	err = b.edit(p, &r, func(r P) error {
		e := r.entry()
		e.Resource, e.Group, e.Epoch, e.Task = ref.Resource, ref.Group, ref.Epoch, ref.Task
		return edit(r)
	})
	return r, err
}

// NoteRefusal updates Entry.Refused from the result of a Provision, and returns that result.
func (b Book[R, P]) NoteRefusal(p Place, r P, result error) error {
	if result != nil && !errors.Is(result, forestall.ErrRefused) || !r.entry().OwnData {
		return result
	}
	return errors.Join(result, b.Edit(p, r, func(r P) { r.entry().Refused = result != nil }))
}

// Edit applies edit to r, which was read from p, and stores the record if it changed.
func (b Book[R, P]) Edit(p Place, r P, edit func(P)) error {
	return b.edit(p, r, func(r P) error { edit(r); return nil })
}

func (b Book[R, P]) edit(p Place, r P, edit func(P) error) error {
	next := *r
	if err := edit(&next); err != nil || reflect.DeepEqual(next, *r) {
		return err
	}
	data, err := json.Marshal(next)
	if err != nil {
		return err
	}
	if err := durable.WriteReserved(p.At(string(b)), durable.Seal(data), 0o600); err != nil {
		return err
	}
	*r = next
	return nil
}

// Observe returns the stored record and an observation with its address and epoch.
// Running is "unknown" for the caller to fill in. It fails if the directory belongs to
// another resource.
func (b Book[R, P]) Observe(ref drivers.Ref) (R, forestall.Observed, error) {
	return b.observe(ref, b.Read)
}

// ObserveShared is like Observe, but decodes the file only if it has changed. The caller must not
// modify what the record's maps, slices and pointers refer to.
func (b Book[R, P]) ObserveShared(ref drivers.Ref) (R, forestall.Observed, error) {
	return b.observe(ref, b.readShared)
}

func (Book[R, P]) observe(ref drivers.Ref, read func(Place) (R, error)) (R, forestall.Observed, error) {
	o := forestall.Observed{Resource: ref.Resource, Running: "unknown", At: time.Now().UTC()}
	r, err := read(PlaceOf(ref.Dir))
	if err != nil {
		return r, o, err
	}
	e := P(&r).entry()
	o.Address, o.Epoch = e.Address(ref.Host), e.Epoch
	if e.Resource != "" && e.Resource != ref.Resource {
		return r, o, e.Mine(ref)
	}
	return r, o, nil
}

// Leave reads the record of a resource that is about to be removed; there is false if
// the directory does not exist. It rejects a directory of another resource, and one
// that has no state file but contains entries other than spared.
func (b Book[R, P]) Leave(ref drivers.Ref, spared ...string) (r R, there bool, err error) {
	p := PlaceOf(ref.Dir)
	entries, err := os.ReadDir(string(p))
	if errors.Is(err, fs.ErrNotExist) {
		return r, false, nil
	}
	if err != nil {
		return r, true, err
	}
	if r, err = b.Read(p); err != nil {
		return r, true, err
	}
	e := P(&r).entry()
	if e.Resource != "" {
		return r, true, e.Mine(ref)
	}
	if slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return !slices.Contains(spared, e.Name()) }) {
		return r, true, fmt.Errorf("%s has no Forestall state file, so it is not removed: %w", p, forestall.ErrRefused)
	}
	return r, true, nil
}

// Remove deletes paths and then the state file, so an interrupted call can be
// repeated. It spares a path in which a volume is mounted.
func (b Book[R, P]) Remove(p Place, paths ...string) error {
	for _, path := range paths {
		if kept.CheckUnmounted(path) != nil {
			continue
		}
		if err := os.RemoveAll(path); err != nil {
			return err
		}
	}
	if err := durable.Remove(p.At(string(b))); err != nil {
		return err
	}
	os.Remove(string(p)) // fails, harmlessly, if the directory holds foreign files
	return nil
}
