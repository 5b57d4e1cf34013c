package secrets

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/db/overlap"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/spec/specref"
)

// id identifies a secret.
type id struct {
	group forestall.GroupID
	name  string
}

// valid reports whether i is safe to use in a path.
func (i id) valid() bool {
	return forestall.CheckName("", string(i.group)) == nil && forestall.CheckSecretName("", i.name) == nil
}

// record is this node's copy of a secret.
type record struct {
	Value    string `json:"value"`
	Previous string `json:"previous,omitempty"`
	Sealed   []byte `json:"sealed"` // opaque; see forestallpb.NodeSecret
}

func (r record) passwords() [2]string { return [2]string{r.Value, r.Previous} }

// Dir is the directory of a node's secrets. GROUP/NAME is the password file that drivers and probes
// read. GROUP/.NAME is the record with a checksum, from which a damaged password file is restored.
type Dir string

// Path returns the path of a secret's password file.
func (d Dir) Path(group forestall.GroupID, name string) string {
	return filepath.Join(string(d), string(group), name)
}

func (d Dir) recordPath(i id) string { return d.Path(i.group, "."+i.name) }

func (d Dir) save(i id, r record) error {
	data, err := json.Marshal(r)
	if err == nil {
		err = os.MkdirAll(d.Path(i.group, ""), 0o700)
	}
	if err == nil {
		err = durable.WriteFile(d.recordPath(i), durable.Seal(data), 0o600)
	}
	if err == nil {
		err = d.publish(i, r)
	}
	return err
}

// publish writes the password files. The previous password comes first, so that it is always in one of them.
func (d Dir) publish(i id, r record) error {
	path := d.Path(i.group, i.name)
	if err := update(overlap.File(path), []byte(r.Previous)); err != nil {
		return err
	}
	return update(path, []byte(r.Value+"\n"))
}

// update writes a file unless it is correct, or deletes it if content is empty.
func update(path string, content []byte) error {
	if len(content) == 0 {
		return os.RemoveAll(path)
	}
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, content) {
		return nil
	}
	return durable.WriteFile(path, content, 0o600)
}

// load returns the stored secrets. One with a damaged record has no Sealed, so the leader sends it again.
// Its password file stays in use until then.
func (d Dir) load() (_ map[id]record, damaged error) {
	all := map[id]record{}
	groups, _ := os.ReadDir(string(d)) // it does not exist before the first secret
	for _, group := range groups {
		files, _ := os.ReadDir(filepath.Join(string(d), group.Name()))
		for _, file := range files {
			name, isRecord := strings.CutPrefix(file.Name(), ".")
			i := id{forestall.GroupID(group.Name()), name}
			if !isRecord || !i.valid() {
				continue
			}
			r, err := d.read(i)
			if err == nil {
				err = d.publish(i, r)
			}
			if err != nil {
				r, damaged = record{}, errors.Join(damaged, fmt.Errorf("%s: %w", d.recordPath(i), err))
			}
			all[i] = r
		}
	}
	return all, damaged
}

func (d Dir) read(i id) (r record, _ error) {
	data, err := os.ReadFile(d.recordPath(i))
	if err == nil {
		data, err = durable.Unseal(data)
	}
	if err == nil {
		err = json.Unmarshal(data, &r)
	}
	if err == nil && r.Value == "" {
		err = errors.New("the record has no value")
	}
	return r, err
}

func (d Dir) remove(i id) error {
	err := errors.Join(os.RemoveAll(d.Path(i.group, i.name)), os.RemoveAll(overlap.File(d.Path(i.group, i.name))))
	if err == nil {
		err = os.RemoveAll(d.recordPath(i))
	}
	_ = os.Remove(d.Path(i.group, "")) // it fails while the group has other secrets
	return err
}

// WithStandIns returns a resolved spec for checking whether this node could host a group of which it has no
// resource. It would get the group's secrets only then, so a file without a secret takes their place.
func (d Dir) WithStandIns(spec forestall.GroupSpec) (forestall.GroupSpec, error) {
	standIn, used := filepath.Join(string(d), "_stand-in"), false
	spec = specref.EditPasswordFiles(spec, func(path string) string {
		if filepath.Dir(path) != d.Path(spec.ID, "") {
			return path
		}
		used = true
		return standIn
	})
	if _, err := os.Stat(standIn); !used || err == nil {
		return spec, nil
	}
	return spec, errors.Join(os.MkdirAll(string(d), 0o700), durable.WriteFile(standIn, []byte("not a password\n"), 0o600))
}
