package engine

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// slotRoot is in memory, so that a fence needs no disk, and a reboot closes every gate.
const slotRoot = "/run/forestall-containers"

// Slot is the directory with the gate and the container ID of one instance.
//
// A container mounts the gate, so it can start only while that directory exists. Runtimes put a
// container's first process into its cgroup before they mount anything. After Close, a container
// therefore either has a process that Contains matches, or can never start.
type Slot string

// SlotOf returns the slot of the instance in dir. It does not access a disk.
func SlotOf(dir string) Slot {
	return Slot(fmt.Sprintf("%s/%.16x", slotRoot, sha256.Sum256([]byte(owned.PlaceOf(dir)))))
}

func (s Slot) gate(token string) string { return filepath.Join(string(s), "gates", token) }

func (s Slot) idLink() string { return filepath.Join(string(s), "id") }

// Open lets the container with this start token start. No earlier one may be running.
func (s Slot) Open(token string) error {
	return errors.Join(os.MkdirAll(slotRoot, 0o755), os.MkdirAll(s.gate(token), 0o755))
}

// Close keeps every container of the instance from starting. A running one is not affected.
func (s Slot) Close() error { return os.RemoveAll(s.gate("")) }

// Remove deletes the slot of an instance that has stopped or was released.
func (s Slot) Remove() error { return os.RemoveAll(string(s)) }

// ID returns the instance's latest container, or "". It is stored as a link, which can be read without
// a file descriptor.
func (s Slot) ID() string {
	id, _ := os.Readlink(s.idLink()) // missing before the first start
	return id
}

func (s Slot) setID(id string) error {
	next := s.idLink() + ".next"
	return errors.Join(os.RemoveAll(next), os.Symlink(id, next), os.Rename(next, s.idLink()))
}

// Contains returns a test for the processes of a container. It matches none if id is empty.
func Contains(id string) func(procset.Proc) bool {
	return func(p procset.Proc) bool { return id != "" && p.InContainer(id) }
}
