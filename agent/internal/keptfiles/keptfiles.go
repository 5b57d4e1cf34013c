// Package keptfiles reports the node's kept files to the leader, and discards them at an
// operator's request.
package keptfiles

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/file/kept"
)

const (
	// scanEvery bounds the time until a change outside a task is noticed, such as a manual deletion.
	scanEvery = 30 * time.Second
	// maxReported keeps a report below the servers' message size limit.
	maxReported = 200
)

// Inventory holds the latest list of kept files. Only Run and Discard wait for the disk.
type Inventory struct {
	store    kept.Store
	changed  func()
	log      *slog.Logger
	due      chan struct{}
	scanning sync.Mutex
	report   atomic.Pointer[forestallpb.KeptReport]
}

// New returns the inventory of dir, the parent of the resources' directories. It calls changed
// after each change of the report.
func New(dir string, changed func(), log *slog.Logger) *Inventory {
	return &Inventory{store: kept.In(dir), changed: changed, log: log, due: make(chan struct{}, 1)}
}

// Report returns the latest list, or nil before the first scan. The pointer changes with the list.
func (in *Inventory) Report() *forestallpb.KeptReport { return in.report.Load() }

// Refresh requests a scan.
func (in *Inventory) Refresh() {
	select {
	case in.due <- struct{}{}:
	default:
	}
}

// Run scans the store until ctx ends.
func (in *Inventory) Run(ctx context.Context) {
	for ctx.Err() == nil {
		in.scan()
		select {
		case <-ctx.Done():
		case <-in.due:
		case <-time.After(scanEvery):
		}
	}
}

func (in *Inventory) scan() {
	in.scanning.Lock()
	defer in.scanning.Unlock()
	entries, err := in.store.List()
	if err != nil {
		in.log.Warn("cannot list the kept files", "err", err)
		return
	}
	slices.SortStableFunc(entries, func(a, b kept.Entry) int { return b.Since.Compare(a.Since) })
	r := &forestallpb.KeptReport{ResourceDir: validUTF8(filepath.Dir(string(in.store)))}
	for _, e := range entries[:min(len(entries), maxReported)] {
		r.Files = append(r.Files, &forestallpb.KeptFiles{
			Id: validUTF8(e.ID), Group: e.Group, Resource: validUTF8(e.Resource), Path: validUTF8(e.Path), Reason: fmt.Sprintf("%.500s", e.Reason), Since: convert.Time(e.Since),
		})
	}
	if !proto.Equal(r, in.Report()) {
		in.report.Store(r)
		in.changed()
	}
}

// Discard carries out a task with forestall.VerbDiscardKept.
func (in *Inventory) Discard(t forestall.Task) forestall.TaskResult {
	defer in.scan()
	entries, err := in.store.List()
	if i := slices.IndexFunc(entries, func(e kept.Entry) bool { return e.ID == t.KeptID }); i >= 0 {
		in.log.Info("discarding kept files", "resource", entries[i].Resource, "reason", entries[i].Path)
		err = in.store.Discard(entries[i])
	}
	if err != nil {
		return forestall.TaskResult{ID: t.ID, Done: true, Message: validUTF8(err.Error())}
	}
	return forestall.TaskResult{ID: t.ID, Done: true, OK: true}
}

func validUTF8(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }
