package libvirt

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/host/virt"
)

// snapshotFile holds the snapshot metadata that belongs to the VM but is not defined in
// libvirt, which does not migrate a domain that has any.
func snapshotFile(ref drivers.Ref) string { return owned.PlaceOf(ref.Dir).At("snapshots.json") }

func (v *vm) pendingSnapshots() (list []virt.Snapshot, err error) {
	data, err := os.ReadFile(snapshotFile(v.ref))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err = cmp.Or(err, json.Unmarshal(data, &list)); err != nil {
		return nil, fmt.Errorf("read %s: %w; repair or delete it", snapshotFile(v.ref), err)
	}
	return list, nil
}

func (v *vm) setPendingSnapshots(list []virt.Snapshot) error {
	if len(list) == 0 {
		return durable.Remove(snapshotFile(v.ref))
	}
	data, err := json.Marshal(list)
	if err != nil {
		return err
	}
	return durable.WriteFile(snapshotFile(v.ref), data, 0o600)
}

// allSnapshots returns the defined and the pending snapshots.
func (v *vm) allSnapshots(ctx context.Context) ([]virt.Snapshot, error) {
	unlock, err := lock(ctx, snapshotFile(v.ref))
	if err != nil {
		return nil, err
	}
	defer unlock()
	all, listErr := v.Snapshots(v.domain())
	pending, err := v.pendingSnapshots()
	for _, s := range pending {
		if !s.In(all) {
			all = append(all, s)
		}
	}
	return all, cmp.Or(listErr, err)
}

// detachSnapshots moves the snapshot metadata from libvirt to snapshotFile.
func (v *vm) detachSnapshots(ctx context.Context) error {
	all, err := v.allSnapshots(ctx)
	if err != nil || len(all) == 0 {
		return err
	}
	unlock, err := lock(ctx, snapshotFile(v.ref))
	if err != nil {
		return err
	}
	defer unlock()
	if err := v.setPendingSnapshots(all); err != nil {
		return fmt.Errorf("save the snapshot metadata: %w", err)
	}
	return v.ForgetSnapshots(v.domain(), all)
}

// attachSnapshots defines the pending snapshots on the host that has the VM. A failure does not
// affect the guest, so it only adds a note, and the snapshots stay pending.
func (v *vm) attachSnapshots(ctx context.Context, host *virt.Conn) {
	unlock, err := lock(ctx, snapshotFile(v.ref))
	if err != nil {
		return
	}
	defer unlock()
	pending, err := v.pendingSnapshots()
	if len(pending) > 0 {
		var failed []virt.Snapshot
		if failed, err = host.DefineSnapshots(v.domain(), pending); len(failed) < len(pending) {
			err = cmp.Or(err, v.setPendingSnapshots(failed))
		}
	}
	if err != nil {
		v.note("the snapshot metadata is not restored yet: %v", err)
	}
}

// forwardSnapshots sends the snapshots that an interrupted migration left here to the VM's new node.
func (v *vm) forwardSnapshots(ctx context.Context) {
	pending, _ := v.pendingSnapshots()
	uri, err := peerURI(v.spec.Migration, v.ref.VM.Node, v.ref.VM.Host)
	if len(pending) == 0 || !v.Sent || err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, peerCheckWithin)
	defer cancel()
	if peer, err := virt.Dial(ctx, uri); err == nil {
		defer peer.Close()
		v.attachSnapshots(ctx, peer)
	}
}
