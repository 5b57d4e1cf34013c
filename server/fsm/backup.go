package fsm

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// backupMagic is the header of a backup file. It is followed by the SHA-256 of the rest of the
// file, and then by a gzip stream with one line of JSON and the state's snapshot.
const backupMagic = "forestall-snapshot/1\n"

// Backup is the content of a snapshot file: a state and its origin.
type Backup struct {
	Term    uint64             `json:"term"`
	At      time.Time          `json:"at"` // when the backup was saved
	Server  forestall.ServerID `json:"server"`
	Version string             `json:"version"` // software version of that server
	State   State              `json:"-"`
}

// Saved returns the part of s that belongs in a backup: environments, nodes, groups,
// resources, holds, evacuations, users' access records and the federation membership. It
// omits history and usable join tokens.
func (s State) Saved() State {
	t := &tx{State: State{index: s.index, now: s.now, cluster: s.cluster, seq: s.seq}}
	for e := range s.Environments() {
		t.environments.put(string(e.ID), e)
	}
	for n := range s.Nodes() {
		t.putNodeRecord(n)
	}
	for g := range s.Groups() {
		g.Operation, g.Suspended, g.LastDecision = "", "", ""
		t.putGroupRecord(g)
	}
	for r := range s.Resources() {
		r.Claim = ""
		t.putResource(r)
	}
	for _, h := range s.Holds() {
		t.putHold(h)
	}
	for _, tok := range s.userTokens() {
		t.tokens.put(tok.ID, tok)
	}
	t.copySecurity(s)
	t.copyEvacuations(s)
	if f := s.Federation(); f.ID != "" {
		f.Outgoing = nil                    // a repeated transfer would import an outdated state of its groups
		for _, d := range s.Delegations() { // a delegated group must never be restored as a local group
			t.dropAssumed(d)
			f.Shared = union(f.Shared, []forestall.GroupID{d.Group})
		}
		t.federation.put(federationKey, f)
	}
	t.eachTable(anyTable.freeze)
	return t.State
}

// Write writes b to w in the snapshot file format.
func (b Backup) Write(w io.Writer) error {
	var body bytes.Buffer
	z := gzip.NewWriter(&body)
	err := errors.Join(json.NewEncoder(z).Encode(b), b.State.Saved().Snapshot(z), z.Close())
	if err != nil {
		return fmt.Errorf("write backup: %w", err)
	}
	sum := sha256.Sum256(body.Bytes())
	for _, part := range [][]byte{[]byte(backupMagic), sum[:], body.Bytes()} {
		if _, err := w.Write(part); err != nil {
			return fmt.Errorf("write backup: %w", err)
		}
	}
	return nil
}

// ReadBackup reads a file written by [Backup.Write], consuming all of r. It returns
// ErrTooNew or ErrCorrupt if the content cannot be used.
func ReadBackup(r io.Reader) (Backup, error) {
	var b Backup
	data, err := io.ReadAll(r)
	if err != nil {
		return b, fmt.Errorf("read backup: %w", err)
	}
	body, ok := bytes.CutPrefix(data, []byte(backupMagic))
	if !ok || len(body) < sha256.Size {
		return b, fmt.Errorf("read backup: %w: not a Forestall snapshot file", ErrCorrupt)
	}
	sum, body := body[:sha256.Size], body[sha256.Size:]
	if have := sha256.Sum256(body); !bytes.Equal(have[:], sum) {
		return b, fmt.Errorf("read backup: %w: checksum mismatch", ErrCorrupt)
	}
	z, err := gzip.NewReader(bytes.NewReader(body))
	if err != nil {
		return b, fmt.Errorf("read backup: %w: %w", ErrCorrupt, err)
	}
	in := bufio.NewReader(z)
	line, err := in.ReadBytes('\n')
	if err != nil {
		return b, fmt.Errorf("read backup: %w: %w", ErrCorrupt, err)
	}
	if b, err = decodeRecord[Backup](line); err != nil {
		return b, fmt.Errorf("read backup: %w", err)
	}
	if b.State, err = Restore(in); err != nil {
		return b, fmt.Errorf("read backup: %w", err)
	}
	return b, nil
}

// Describe returns a summary of the backup's content.
func (b Backup) Describe() forestall.Snapshot {
	s := b.State
	out := forestall.Snapshot{
		Cluster: s.ClusterID(), Index: s.index, Term: b.Term, At: b.At, Server: b.Server, Version: b.Version,
		Environments: s.environments.len(), Nodes: s.nodes.len(), Resources: s.resources.len(), Holds: s.holds.len(),
	}
	for g := range s.Groups() {
		all := s.ResourcesOf(g.Spec.ID)
		one := forestall.SnapshotGroup{ID: g.Spec.ID, Epoch: g.Epoch, Resources: len(all)}
		for _, r := range all {
			if r.IsActive() {
				one.Carriers = append(one.Carriers, fmt.Sprintf("%s on %s", r.ID, r.Node))
			}
		}
		out.Groups = append(out.Groups, one)
	}
	return out
}

// Changes returns human-readable descriptions of how restoring b would change s.
func (s State) Changes(b Backup) []string {
	var out []string
	nodes := s.nodes.len()
	for n := range b.State.Nodes() {
		if _, ok := s.Node(n.ID); !ok {
			nodes++
			out = append(out, fmt.Sprintf("node %s is restored, and its agent may connect", n.ID))
		}
	}
	for g := range b.State.Groups() {
		switch now, ok := s.Group(g.Spec.ID); {
		case !ok:
			out = append(out, fmt.Sprintf("group %s is restored at epoch %d", g.Spec.ID, g.Epoch))
		case now.Index != g.Index:
			out = append(out, fmt.Sprintf("group %s reverts to the spec in the snapshot", g.Spec.ID))
		}
	}
	if b.State.Federation().ID != "" && s.Federation().Index == 0 {
		out = append(out, "the datacenter rejoins its federation, which keeps managing the cross-site groups")
	}
	return append(out, fmt.Sprintf("operations are blocked for each group until you run: forestall group accept (%d nodes are asked for their inventory)", nodes))
}
