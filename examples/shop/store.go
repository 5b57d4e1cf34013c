package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"sync"
)

// item is one record. Items are only added, and adding is idempotent, so instances that
// replicate from each other converge.
type item struct {
	ID   string `json:"id"`
	Body string `json:"body"`
	Sum  uint32 `json:"sum"` // CRC-32 of ID and Body
}

func (i item) sum() uint32 { return crc32.ChecksumIEEE([]byte(i.ID + "\x00" + i.Body)) }

var errFull = errors.New("no space left in the data directory")

// store keeps items in a log file and in memory.
type store struct {
	dir   string
	limit int64 // size limit of the data directory in bytes; 0 means none

	mu     sync.RWMutex // guards all below
	file   *os.File
	used   int64 // bytes in use, including the filled bytes that a fault has added
	filled int64
	items  map[string]item
	order  []item        // in insertion order, for the feed
	grown  chan struct{} // closed and replaced when order grows
}

// openStore reads the log. It truncates an incomplete last line, which a killed process can
// leave.
func openStore(dir string, limit int64) (*store, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(dir, "items.log"), os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return nil, err
	}
	s := &store{dir: dir, limit: limit, file: f, items: map[string]item{}, grown: make(chan struct{})}
	good := int64(0)
	r := bufio.NewReaderSize(f, 1<<16)
	for {
		line, err := r.ReadBytes('\n')
		var it item
		if err != nil || json.Unmarshal(line, &it) != nil || it.sum() != it.Sum {
			if err == nil || errors.Is(err, io.EOF) {
				break
			}
			return nil, err
		}
		good += int64(len(line))
		s.keep(it)
	}
	if err := f.Truncate(good); err != nil {
		return nil, err
	}
	_, err = f.Seek(good, io.SeekStart)
	s.used = good
	return s, err
}

func (s *store) keep(it item) {
	if _, ok := s.items[it.ID]; !ok {
		s.items[it.ID] = it
		s.order = append(s.order, it)
	}
}

// add stores an item unless it already exists.
func (s *store) add(it item) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.items[it.ID]; ok {
		return nil
	}
	line, err := json.Marshal(it)
	if err != nil {
		return err
	}
	if err := s.spend(int64(len(line) + 1)); err != nil {
		return err
	}
	if _, err := s.file.Write(append(line, '\n')); err != nil {
		return err
	}
	s.keep(it)
	close(s.grown)
	s.grown = make(chan struct{})
	return nil
}

// spend counts n bytes against the directory's limit. The caller holds mu.
func (s *store) spend(n int64) error {
	if s.limit > 0 && s.used+n > s.limit {
		return errFull
	}
	s.used += n
	return nil
}

func (s *store) get(id string) (item, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	it, ok := s.items[id]
	return it, ok
}

// after returns the items from position n on, and a channel that closes when
// there are more.
func (s *store) after(n int) ([]item, <-chan struct{}) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if n > len(s.order) {
		n = len(s.order)
	}
	return s.order[n:len(s.order):len(s.order)], s.grown
}

func (s *store) size() (items int, used int64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return len(s.order), s.used
}

// fill grows or shrinks a filler log to n bytes.
func (s *store) fill(n int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.spend(n - s.filled); err != nil {
		return err
	}
	more := n - s.filled
	s.filled = n
	f, err := os.OpenFile(filepath.Join(s.dir, "runaway.log"), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	if more < 0 {
		return f.Truncate(n)
	}
	_, err = f.Write(make([]byte, more))
	return err
}

// stock creates the initial items of a new shop.
func (s *store) stock(n int) error {
	for i := range n {
		it := item{ID: fmt.Sprintf("stock-%05d", i), Body: fmt.Sprintf("%0512d", i)}
		it.Sum = it.sum()
		if err := s.add(it); err != nil {
			return err
		}
	}
	return nil
}
