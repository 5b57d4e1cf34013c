// Package audit stores the audit log as one file of JSON lines per day.
//
// Adding a record twice has no effect. A server can therefore replay its Raft log and
// copy the other servers' files without creating duplicates.
package audit

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/internal/file/durable"
)

const (
	fileLayout = "2006-01-02.jsonl"
	maxQueued  = 1 << 16   // records that wait for the disk
	maxText    = 4 << 10   // bytes of one field
	maxChunk   = 512 << 10 // bytes that Tail returns; more than the longest line
	cachedDays = 3
)

// Record is one entry. Its fields are those of the API's AuditRecord.
type Record struct {
	At       time.Time `json:"at"`
	ID       string    `json:"id"`
	Actor    string    `json:"actor"`
	Action   string    `json:"action"`
	Target   string    `json:"target,omitempty"`
	Result   string    `json:"result"`
	Message  string    `json:"message,omitempty"`
	Reason   string    `json:"reason,omitempty"`
	From     string    `json:"from,omitempty"`
	Approver string    `json:"approver,omitempty"`
}

// Key orders records by time. It starts with the record's date.
func (r Record) Key() string { return r.At.UTC().Format("2006-01-02T15:04:05.000000000Z_") + r.ID }

// identity is a hash of the time and ID at the start of an audit record's line.
type identity [16]byte

func identify(line []byte) identity {
	start, _, _ := bytes.Cut(line, []byte(`,"actor":`))
	sum := sha256.Sum256(start)
	return identity(sum[:])
}

func fileOf(t time.Time) string { return t.UTC().Format(fileLayout) }

// Log is safe for concurrent use.
type Log struct {
	dir       string
	retention time.Duration
	// Added receives a value when there are records to flush.
	Added chan struct{}

	mu    sync.Mutex // guards queue
	queue []Record

	disk   chan struct{}                // lock for disk writes and for the field stored
	stored map[string]map[identity]bool // by file
}

// New returns the log in dir, which is created by the first write.
func New(dir string, retention time.Duration) *Log {
	return &Log{dir: dir, retention: retention, Added: make(chan struct{}, 1), disk: make(chan struct{}, 1), stored: map[string]map[identity]bool{}}
}

// Add queues a record without waiting for the disk. It returns false if the queue is full.
func (l *Log) Add(r Record) bool {
	for _, text := range []*string{&r.Actor, &r.Action, &r.Target, &r.Message, &r.Reason} {
		*text = (*text)[:min(len(*text), maxText)]
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.queue) >= maxQueued {
		return false
	}
	l.queue = append(l.queue, r)
	select {
	case l.Added <- struct{}{}:
	default:
	}
	return true
}

// Flush writes and syncs the queued records. After an error they stay in the queue.
func (l *Log) Flush() error {
	l.disk <- struct{}{}
	defer func() { <-l.disk }()
	l.mu.Lock()
	records := l.queue
	l.mu.Unlock()
	if err := l.write(records); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queue = slices.Clone(l.queue[len(records):])
	return nil
}

// Merge stores the lines that another log's Tail returned.
func (l *Log) Merge(lines []byte) error {
	l.disk <- struct{}{}
	defer func() { <-l.disk }()
	var records []Record
	for line := range bytes.Lines(lines) { // most records are stored already, and need no decoding
		id, known := identify(line), false
		for _, stored := range l.stored {
			known = known || stored[id]
		}
		if !known {
			records = append(records, parse(line)...)
		}
	}
	return l.write(records)
}

func (l *Log) write(records []Record) error {
	byFile, oldest := map[string][]Record{}, fileOf(time.Now().Add(-l.retention))
	for _, r := range records {
		if name := fileOf(r.At); name >= oldest {
			byFile[name] = append(byFile[name], r)
		}
	}
	for name, records := range byFile {
		if err := l.appendNew(name, records); err != nil {
			delete(l.stored, name)
			return err
		}
	}
	return nil
}

func (l *Log) appendNew(name string, records []Record) error {
	var out []byte
	path, stored := filepath.Join(l.dir, name), l.stored[name]
	if stored == nil {
		data, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			err = errors.Join(os.MkdirAll(l.dir, 0o700), durable.WriteFile(path, nil, 0o600))
		}
		if err != nil {
			return err
		}
		if len(data) > 0 && data[len(data)-1] != '\n' { // a crash interrupted the last write
			out = append(out, '\n')
		}
		stored = map[identity]bool{}
		for line := range bytes.Lines(data) {
			if parse(line) != nil {
				stored[identify(line)] = true
			}
		}
		if len(l.stored) >= cachedDays {
			delete(l.stored, slices.Min(slices.Collect(maps.Keys(l.stored))))
		}
		l.stored[name] = stored
	}
	for _, r := range records {
		r.At = r.At.UTC()
		line, err := json.Marshal(r)
		if err != nil {
			return err
		}
		if id := identify(line); !stored[id] {
			stored[id], out = true, append(out, durable.Seal(line)...)
		}
	}
	if len(out) == 0 {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(out)
	return errors.Join(err, f.Sync(), f.Close())
}

// parse decodes the audit records in data. It skips damaged lines, whose records are copied
// again from other servers.
func parse(data []byte) (records []Record) {
	for line := range bytes.Lines(data) {
		var r Record
		if body, err := durable.Unseal(line); err == nil && len(body) < len(line) && json.Unmarshal(body, &r) == nil {
			records = append(records, r)
		}
	}
	return records
}

// files returns the log's files, oldest first.
func (l *Log) files() ([]fs.DirEntry, error) {
	entries, err := os.ReadDir(l.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return slices.DeleteFunc(entries, func(e fs.DirEntry) bool {
		_, err := time.Parse(fileLayout, e.Name())
		return err != nil
	}), err
}

// ExpireOne deletes the oldest file if it is past the retention period. Deleting one
// file at a time limits the loss when the clock jumps ahead.
func (l *Log) ExpireOne() error {
	files, err := l.files()
	if len(files) == 0 || files[0].Name() >= fileOf(time.Now().Add(-l.retention)) {
		return err
	}
	return os.Remove(filepath.Join(l.dir, files[0].Name()))
}

// Tail returns whole lines from the newest file that has grown beyond its offset, and
// the offset after them. It returns no lines if there is no such file.
func (l *Log) Tail(offsets map[string]int64) (lines []byte, name string, next int64, err error) {
	files, err := l.files()
	for _, e := range slices.Backward(files) {
		from := offsets[e.Name()]
		info, err := e.Info()
		if err != nil || info.Size() == from {
			continue
		}
		if from < 0 || from > info.Size() { // the file was replaced
			from = 0
		}
		f, err := os.Open(filepath.Join(l.dir, e.Name()))
		if err != nil {
			return nil, "", 0, err
		}
		data, err := io.ReadAll(io.NewSectionReader(f, from, maxChunk))
		if err = errors.Join(err, f.Close()); err != nil {
			return nil, "", 0, err
		}
		if end := bytes.LastIndexByte(data, '\n') + 1; end > 0 {
			return data[:end], e.Name(), from + int64(end), nil
		}
	}
	return nil, "", 0, err
}

// Query selects one page of records.
type Query struct {
	Since       time.Time
	Actor       string // empty means all
	NewestFirst bool
	After       string // the Key of the previous page's last record
	Limit       int
}

// List returns the stored records that match q, and whether there are more.
func (l *Log) List(q Query) (page []Record, more bool, err error) {
	files, err := l.files()
	order := 1
	if q.NewestFirst {
		order = -1
		slices.Reverse(files)
	}
	day, _, _ := strings.Cut(q.After, "T")
	for _, e := range files {
		if e.Name() < fileOf(q.Since) || day != "" && order*cmp.Compare(e.Name()[:len(time.DateOnly)], day) < 0 {
			continue
		}
		data, err := os.ReadFile(filepath.Join(l.dir, e.Name()))
		if err != nil {
			return nil, false, err
		}
		records := slices.DeleteFunc(parse(data), func(r Record) bool {
			return r.At.Before(q.Since) || q.Actor != "" && r.Actor != q.Actor || q.After != "" && order*cmp.Compare(r.Key(), q.After) <= 0
		})
		slices.SortFunc(records, func(a, b Record) int { return order * cmp.Or(a.At.Compare(b.At), cmp.Compare(a.ID, b.ID)) })
		if page = append(page, records...); len(page) > q.Limit {
			return page[:q.Limit], true, nil
		}
	}
	return page, false, err
}
