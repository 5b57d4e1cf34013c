package snmp

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/forestall/forestall/internal/file/durable"
)

const (
	// A device that is no longer checked is forgotten after keepDevice. The file of any other is
	// rewritten after refreshFile, which also retries a failed write.
	keepDevice  = 30 * 24 * time.Hour
	refreshFile = time.Hour
)

// Shared holds the devices of this process. Its probes and polls share what they have found.
var Shared Devices

// Devices holds one Checker for each endpoint. The zero value keeps them in memory only.
type Devices struct {
	mu       sync.Mutex
	dir      string
	log      *slog.Logger
	checkers map[string]usedChecker
}

type usedChecker struct {
	*Checker
	at time.Time
}

// StoreIn keeps the interfaces that were seen in dir, so that one that is removed while the agent
// restarts is not taken for a misspelled name. Call it before Checker.
func (d *Devices) StoreIn(dir string, log *slog.Logger) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.dir, d.log = dir, log
	files, _ := os.ReadDir(dir) // it is created with the first file
	for _, f := range files {
		if info, err := f.Info(); err == nil && time.Since(info.ModTime()) > keepDevice {
			_ = os.Remove(filepath.Join(dir, f.Name())) // retried at the next start
		}
	}
}

// Checker returns the checker of a resource's device.
func (d *Devices) Checker(resource, address string) *Checker {
	d.mu.Lock()
	defer d.mu.Unlock()
	key := resource + " " + address
	k := d.checkers[key].Checker
	if k == nil {
		maps.DeleteFunc(d.checkers, func(_ string, u usedChecker) bool { return time.Since(u.at) > keepDevice })
		if k = new(Checker); d.dir != "" {
			k.load(filepath.Join(d.dir, fmt.Sprintf("%.16x.json", sha256.Sum256([]byte(key)))), d.log.With("resource", resource))
		}
	}
	if d.checkers == nil {
		d.checkers = map[string]usedChecker{}
	}
	d.checkers[key] = usedChecker{k, time.Now()}
	return k
}

// linkFile stores the locations of a device's interfaces, by name.
type linkFile struct {
	path string
	log  *slog.Logger

	mu      sync.Mutex // guards the fields below, and is held during a write
	content map[string]location
	written time.Time
}

func (k *Checker) load(path string, log *slog.Logger) {
	k.file = &linkFile{path: path, log: log}
	data, err := os.ReadFile(path)
	if err == nil {
		data, err = durable.Unseal(data)
	}
	if err == nil {
		err = json.Unmarshal(data, &k.file.content)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot read the device's known interfaces; searching for them again", "err", err)
	}
	for name, at := range k.file.content {
		k.set(name, link{location: at})
	}
}

// save writes the file in the background, because a slow disk must not delay a probe. If a write
// is in progress, the next check saves the change.
func (k *Checker) save() {
	f := k.file
	if f == nil || !f.mu.TryLock() {
		return
	}
	seen := k.seen()
	if maps.Equal(seen, f.content) && (len(seen) == 0 || time.Since(f.written) < refreshFile) {
		f.mu.Unlock()
		return
	}
	f.content, f.written = seen, time.Now()
	go func() {
		defer f.mu.Unlock()
		data, err := json.Marshal(seen)
		if err = errors.Join(err, os.MkdirAll(filepath.Dir(f.path), 0o700)); err == nil {
			err = durable.WriteFile(f.path, durable.Seal(data), 0o600)
		}
		if err != nil {
			f.log.Warn("cannot store the device's known interfaces", "err", err)
		}
	}()
}

func (k *Checker) seen() map[string]location {
	k.mu.Lock()
	defer k.mu.Unlock()
	seen := map[string]location{}
	for name, l := range k.links {
		if l.Column != "" {
			seen[name] = l.location
		}
	}
	return seen
}
