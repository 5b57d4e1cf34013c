package federation

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
	"github.com/forestall/forestall/server/internal/raftlog"
)

// membership identifies the copy of the federation log in the data directory.
type membership struct {
	Generation string `json:"generation"` // see generationOf
	ID         string `json:"id"`         // Raft ID
	Index      uint64 `json:"index"`      // of the federation record for which it was written
}

func (f *Participant) path(name string) string {
	return filepath.Join(f.cfg.DataDir, "federation", name)
}

// readMembership returns the zero value if the file is missing or damaged.
func (f *Participant) readMembership() (m membership, err error) {
	b, err := os.ReadFile(f.path("member.json"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return m, err
	}
	if b, err = durable.Unseal(b); err != nil || json.Unmarshal(b, &m) != nil {
		return membership{}, nil
	}
	return m, nil
}

func (f *Participant) writeMembership(m membership) error {
	b, err := json.Marshal(m)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(f.path("raft"), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(f.path("member.json"), durable.Seal(b), 0o600)
}

// setAside replaces the previous discarded copy of the log with the current one.
func (f *Participant) setAside() error {
	dir := f.path("")
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(os.RemoveAll(dir+".old"), os.Rename(dir, dir+".old"))
}

func (f *Participant) newID() string {
	return wan.Member{Datacenter: f.cfg.Name, Server: string(f.local.ID), Instance: raftlog.RandomID(4)}.ID()
}

func (f *Participant) member(id string) wan.Member {
	return wan.ParseMember(id + "/" + f.cfg.Address)
}

// prepare makes the data directory fit record. It returns false if there is no log to open.
func (f *Participant) prepare(record fsm.Federation) (self wan.Member, open bool, err error) {
	m, err := f.readMembership()
	switch {
	case err != nil || record.Index == 0 || record.Index < m.Index:
		return self, false, err
	case record.ID == "":
		return self, false, f.setAside()
	case m.Generation == generationOf(record):
		return f.member(m.ID), true, nil
	case f.seedsRebuild(record):
		m.ID, err = record.Seed, f.setAside()
	case m.ID == record.Seed: // RecoverFederation found every committed entry in this copy
		err = consensus.Recover(f.raftConfig(m.ID, nil), f.member(m.ID).String(), func(s fsm.State) fsm.State { return s })
	default:
		m.ID, err = f.newID(), f.setAside()
	}
	if err != nil {
		return self, false, fmt.Errorf("prepare %s: %w", f.path(""), err)
	}
	return f.member(m.ID), true, f.writeMembership(membership{generationOf(record), m.ID, record.Index})
}

func (f *Participant) raftConfig(id string, applied func(fsm.State, []forestall.Event)) consensus.Config {
	c := consensus.Config{ID: forestall.ServerID(id), Dir: f.path("raft"), Log: f.local.Log.With("log", sites.LogName), OnApply: applied, ManualVoters: true}
	if f.cfg.Raft != nil {
		f.cfg.Raft(&c)
	}
	return c
}
