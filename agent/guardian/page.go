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

	"github.com/forestall/forestall"
)

// Page is shared memory in which the guardian publishes its leases to the backup
// guardian. Access never waits for a disk. The page exists as long as either process
// does.
type Page struct{ f *os.File }

// pageName is how the kernel names it in /proc.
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

// live is a Group with what is not durable of it.
type live struct {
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

func liveOf(g Group) live {
	return live{g, g.age, g.slow, g.bound, g.forgot, g.until, g.end, g.ttl, g.stored, g.void, g.gaps, g.last, g.floor}
}

func (l live) group() Group {
	g := l.Group
	g.slow, g.bound, g.forgot = l.Slow, l.Bound, l.Forgot
	g.age, g.until, g.end, g.ttl, g.stored, g.void, g.gaps, g.last, g.floor = l.Age, l.Until, l.End, l.TTL, l.Stored, l.Void, l.Gaps, l.Last, l.Floor
	return g
}

// pageHead is length and checksum of what follows.
const pageHead = 8

// write replaces the content. A reader may meet it half done, which the checksum tells.
func (p *Page) write(groups map[forestall.GroupID]Group) error {
	lives := make(map[forestall.GroupID]live, len(groups))
	for id, g := range groups {
		lives[id] = liveOf(g)
	}
	body, err := json.Marshal(lives)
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

// read gives the content; nothing where nothing was written yet.
func (p *Page) read() (groups map[forestall.GroupID]Group, err error) {
	for range 3 {
		if groups, err = p.once(); err == nil {
			break
		}
	}
	return groups, err
}

// holds reports whether anything is to be guarded, as far as can be known.
func (p *Page) holds() bool {
	groups, err := p.read()
	for _, g := range groups {
		if g.Holder != "" || g.Stopping != "" {
			return true
		}
	}
	return err != nil
}

func (p *Page) once() (map[forestall.GroupID]Group, error) {
	st, err := p.f.Stat()
	if err != nil || st.Size() == 0 {
		return nil, err
	}
	data := make([]byte, st.Size())
	if _, err := p.f.ReadAt(data, 0); err != nil {
		return nil, fmt.Errorf("guardian: %w", err)
	}
	return decodePage(data)
}

func decodePage(data []byte) (map[forestall.GroupID]Group, error) {
	if len(data) < pageHead {
		return nil, errors.New("guardian: shared lease memory is truncated")
	}
	n, sum := binary.LittleEndian.Uint32(data), binary.LittleEndian.Uint32(data[4:])
	body := data[pageHead:]
	if uint64(n) > uint64(len(body)) || crc32.Checksum(body[:n], castagnoli) != sum {
		return nil, errors.New("guardian: shared lease memory is being written or is corrupt")
	}
	var lives map[forestall.GroupID]live
	if err := json.Unmarshal(body[:n], &lives); err != nil {
		return nil, fmt.Errorf("guardian: %w", err)
	}
	groups := make(map[forestall.GroupID]Group, len(lives))
	for id, l := range lives {
		groups[id] = l.group()
	}
	return groups, nil
}
