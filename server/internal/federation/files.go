package federation

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/forestall/forestall/api/forestall"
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
	Index      uint64 `json:"index"`      // index of the federation record for which the file was written
}

func (p *Participant) path(name string) string {
	return filepath.Join(p.cfg.DataDir, "federation", name)
}

// readMembership returns the zero value if the file is missing or damaged.
func (p *Participant) readMembership() (m membership, err error) {
	b, err := os.ReadFile(p.path("member.json"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return m, err
	}
	if b, err = durable.Unseal(b); err != nil || json.Unmarshal(b, &m) != nil {
		return membership{}, nil
	}
	return m, nil
}

func (p *Participant) writeMembership(m membership) error {
	b, err := json.Marshal(m)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(p.path("raft"), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(p.path("member.json"), durable.Seal(b), 0o600)
}

// setAside replaces the previous discarded copy of the log with the current one.
func (p *Participant) setAside() error {
	dir := p.path("")
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(os.RemoveAll(dir+".old"), os.Rename(dir, dir+".old"))
}

func (p *Participant) newID(record fsm.Federation) string {
	return wan.Member{Datacenter: p.nameIn(record), Server: string(p.local.ID), Instance: raftlog.RandomID(4)}.ID()
}

func (p *Participant) member(id string) wan.Member {
	return wan.ParseMember(id + "/" + p.cfg.Address)
}

// prepare makes the federation log's files in the data directory match the federation record.
// open is false if there is no log to open.
func (p *Participant) prepare(record fsm.Federation) (self wan.Member, open bool, err error) {
	m, err := p.readMembership()
	switch {
	case err != nil || record.Index == 0 || record.Index < m.Index:
		return self, false, err
	case record.ID == "":
		return self, false, p.setAside()
	case m.Generation == generationOf(record):
		return p.member(m.ID), true, nil
	case p.seedsRebuild(record):
		m.ID, err = record.Seed, p.setAside()
	case m.ID == record.Seed: // RecoverFederation found every committed entry in this copy
		err = consensus.Recover(p.raftConfig(m.ID, nil), p.member(m.ID).String(), func(s fsm.State) fsm.State { return s })
	default:
		m.ID, err = p.newID(record), p.setAside()
	}
	if err != nil {
		return self, false, fmt.Errorf("prepare %s: %w", p.path(""), err)
	}
	return p.member(m.ID), true, p.writeMembership(membership{generationOf(record), m.ID, record.Index})
}

func (p *Participant) raftConfig(id string, applied func(fsm.State, []forestall.Event)) consensus.Config {
	c := consensus.Config{ID: forestall.ServerID(id), Dir: p.path("raft"), Log: p.local.Log.With("log", sites.LogName), OnApply: applied, ManualVoters: true}
	if p.cfg.Raft != nil {
		p.cfg.Raft(&c)
	}
	return c
}
