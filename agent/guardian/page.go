//go:build linux

package guardian

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
)

// Page is shared memory in which the guardian publishes its leases to the backup
// guardian. Access never waits for a disk. The page exists as long as either process
// does.
type Page struct{ f *os.File }

// pageName is the name of the memfd, as shown in /proc.
const pageName = "forestall-leases"

// NewPage creates an empty Page.
func NewPage() (*Page, error) {
	fd, err := unix.MemfdCreate(pageName, unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("guardian: shared memory: %w", err)
	}
	return OpenPage(os.NewFile(uintptr(fd), pageName)), nil
}

// OpenPage returns the Page backed by f, which is typically inherited.
func OpenPage(f *os.File) *Page { return &Page{f} }

// pageEntry is a Group including the fields that are not stored on disk.
type pageEntry struct {
	Group
	Age    time.Duration `json:"age"`
	Slow   time.Duration `json:"slow"`
	Bound  time.Duration `json:"bound"`
	Forgot bool          `json:"forgot"`
	Until  time.Duration `json:"until"`
	End    time.Duration `json:"end"`
	TTL    time.Duration `json:"ttl"`
	Stored bool          `json:"stored"`
	Void   bool          `json:"void"`
	Gaps   uint64        `json:"gaps"`
	Last   Clock         `json:"last"`
	Floor  uint64        `json:"floor"`
}

func newPageEntry(g Group) pageEntry {
	return pageEntry{g, g.age, g.slowAge, g.peerGrantEnd, g.peerGrantUnknown, g.stopAt, g.leaseEnd, g.ttl, g.stored, g.suspended, g.gaps, g.lastClock, g.floor}
}

func (l pageEntry) group() Group {
	g := l.Group
	g.slowAge, g.peerGrantEnd, g.peerGrantUnknown = l.Slow, l.Bound, l.Forgot
	g.age, g.stopAt, g.leaseEnd, g.ttl, g.stored, g.suspended, g.gaps, g.lastClock, g.floor = l.Age, l.Until, l.End, l.TTL, l.Stored, l.Void, l.Gaps, l.Last, l.Floor
	return g
}

// pageHeaderSize is the size of the header, which holds the body's length and checksum.
const pageHeaderSize = 8

// write replaces the group states in the shared memory page. A concurrent reader detects a
// partial write by its checksum.
func (p *Page) write(groups map[forestall.GroupID]Group) error {
	entries := make(map[forestall.GroupID]pageEntry, len(groups))
	for id, g := range groups {
		entries[id] = newPageEntry(g)
	}
	body, err := json.Marshal(entries)
	if err != nil {
		return fmt.Errorf("guardian: %w", err)
	}
	var b bytes.Buffer
	b.Write(binary.LittleEndian.AppendUint32(nil, uint32(len(body))))
	b.Write(binary.LittleEndian.AppendUint32(nil, crc32.Checksum(body, castagnoli)))
	b.Write(body)
	if _, err := p.f.WriteAt(b.Bytes(), 0); err != nil {
		return fmt.Errorf("guardian: %w", err)
	}
	return nil
}

// read returns the group states in the shared memory page, which is empty before the first
// write. It retries if it sees a partial write.
func (p *Page) read() (map[forestall.GroupID]Group, error) {
	var c pageCopy
	err := c.update(p)
	return c.groups, err
}

// pageCopy holds the newest content of a Page that could be decoded.
type pageCopy struct {
	groups        map[forestall.GroupID]Group
	data, scratch []byte // of equal length
}

// update decodes p unless every byte is unchanged. After an error, c is as before.
func (c *pageCopy) update(p *Page) (err error) {
	if n, _ := p.f.ReadAt(c.scratch, 0); n > 0 && bytes.Equal(c.scratch[:n], c.data) { // the header includes the length
		return nil
	}
	for range 3 {
		if err = c.load(p); err == nil {
			break
		}
	}
	return err
}

// hasWriters reports whether any writer holds a lease or is being stopped. It is also true if
// the page is unreadable.
func (p *Page) hasWriters() bool {
	groups, err := p.read()
	for _, g := range groups {
		if g.Holder != "" || g.Stopping != "" {
			return true
		}
	}
	return err != nil
}

func (c *pageCopy) load(p *Page) error {
	st, err := p.f.Stat()
	if err != nil || st.Size() == 0 {
		return err
	}
	data := make([]byte, st.Size())
	if _, err := p.f.ReadAt(data, 0); err != nil {
		return fmt.Errorf("guardian: %w", err)
	}
	groups, err := decodePage(data)
	if err == nil {
		*c = pageCopy{groups, data, make([]byte, len(data))}
	}
	return err
}

func decodePage(data []byte) (map[forestall.GroupID]Group, error) {
	if len(data) < pageHeaderSize {
		return nil, errors.New("guardian: shared lease memory is truncated")
	}
	n, sum := binary.LittleEndian.Uint32(data), binary.LittleEndian.Uint32(data[4:])
	body := data[pageHeaderSize:]
	if uint64(n) > uint64(len(body)) || crc32.Checksum(body[:n], castagnoli) != sum {
		return nil, errors.New("guardian: shared lease memory is being written or is corrupt")
	}
	var entries map[forestall.GroupID]pageEntry
	if err := json.Unmarshal(body[:n], &entries); err != nil {
		return nil, fmt.Errorf("guardian: %w", err)
	}
	groups := make(map[forestall.GroupID]Group, len(entries))
	for id, l := range entries {
		groups[id] = l.group()
	}
	return groups, nil
}
