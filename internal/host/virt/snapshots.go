package virt

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/digitalocean/go-libvirt"
)

// Snapshot is libvirt's metadata of a snapshot or of a backup checkpoint. The data is in the
// disk images.
type Snapshot struct {
	Name       string `json:"name"`
	XML        string `json:"xml"` // may contain a console password
	Current    bool   `json:"current,omitempty"`
	Checkpoint bool   `json:"checkpoint,omitempty"`
}

// In reports whether list has an entry with the name and kind of s.
func (s Snapshot) In(list []Snapshot) bool {
	return slices.ContainsFunc(list, func(o Snapshot) bool { return o.Name == s.Name && o.Checkpoint == s.Checkpoint })
}

// Snapshots returns the domain's snapshots and checkpoints, each after its parent.
func (c *Conn) Snapshots(d libvirt.Domain) (all []Snapshot, err error) {
	snapshots, _, err := c.DomainListAllSnapshots(d, 1, uint32(libvirt.DomainSnapshotListTopological))
	if err != nil {
		return nil, err
	}
	for _, s := range snapshots {
		text, textErr := c.DomainSnapshotGetXMLDesc(s, uint32(libvirt.DomainSnapshotXMLSecure))
		current, currentErr := c.DomainSnapshotIsCurrent(s, 0)
		if err := cmp.Or(textErr, currentErr); err != nil {
			return nil, err
		}
		all = append(all, Snapshot{Name: s.Name, XML: text, Current: current != 0})
	}
	checkpoints, _, err := c.DomainListAllCheckpoints(d, 1, uint32(libvirt.DomainCheckpointListTopological))
	for _, p := range checkpoints {
		text, err := c.DomainCheckpointGetXMLDesc(p, uint32(libvirt.DomainCheckpointXMLSecure))
		if err != nil {
			return nil, err
		}
		all = append(all, Snapshot{Name: p.Name, XML: text, Checkpoint: true})
	}
	return all, err
}

// ForgetSnapshots deletes the metadata of the listed snapshots, and leaves the disk images and
// checkpoints unchanged. It deletes children first, so an interruption changes no parent link.
func (c *Conn) ForgetSnapshots(d libvirt.Domain, list []Snapshot) error {
	for _, s := range slices.Backward(list) {
		if s.Checkpoint {
			continue
		}
		err := c.DomainSnapshotDelete(libvirt.DomainSnapshot{Name: s.Name, Dom: d}, libvirt.DomainSnapshotDeleteMetadataOnly)
		if err != nil && !Is(err, libvirt.ErrNoDomainSnapshot) {
			return fmt.Errorf("snapshot %s: %w", s.Name, err)
		}
	}
	return nil
}

// DefineSnapshots adds the metadata that the domain lacks. It returns the entries that it could
// not add, and the first error.
func (c *Conn) DefineSnapshots(d libvirt.Domain, list []Snapshot) (failed []Snapshot, first error) {
	present, err := c.Snapshots(d)
	if err != nil {
		return list, err
	}
	for _, s := range list {
		switch {
		case s.In(present):
			continue
		case s.Checkpoint:
			_, err = c.DomainCheckpointCreateXML(d, s.XML, uint32(libvirt.DomainCheckpointCreateRedefine))
		case s.Current:
			_, err = c.DomainSnapshotCreateXML(d, s.XML, uint32(libvirt.DomainSnapshotCreateRedefine|libvirt.DomainSnapshotCreateCurrent))
		default:
			_, err = c.DomainSnapshotCreateXML(d, s.XML, uint32(libvirt.DomainSnapshotCreateRedefine))
		}
		if err != nil {
			failed, first = append(failed, s), cmp.Or(first, fmt.Errorf("define snapshot %s: %w", s.Name, err))
		}
	}
	return failed, first
}
