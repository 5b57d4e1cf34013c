package consensus

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"os"
)

// bbolt barely validates its file. With a damaged one it may panic, fault on a page outside
// its memory map (which recover cannot catch), or lose data: it accepts either of its two
// headers, although the older one lacks the newest entries. The file is therefore checked
// before bbolt opens it. Both headers must be intact, the file must be as long as they
// specify, and every page reachable from the newer one must have the exact layout that bbolt
// writes. The stored values have their own checksums (logs.go, votes.go).
//
// The layout is that of go.etcd.io/bbolt/internal/common, unchanged since 2013. A page has a
// 16-byte header (id u64, flags u16, count u16, overflow u32), then count elements of 16
// bytes, then their keys and values in order, without gaps.
const (
	boltHeader  = 16
	boltElement = 16
	boltMeta    = 64
	boltMagic   = 0xED0CDAED

	flagBranch = 0x01
	flagLeaf   = 0x02
	flagMeta   = 0x04
	flagFree   = 0x10

	elementBucket = 0x01 // the value is a bucket: root u64, sequence u64, then a page if root is 0
	boltMaxDepth  = 32
)

// checkBolt returns an error if the bbolt file at path is damaged. A missing file is valid.
func checkBolt(path string) error {
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("check %s: %w", path, err)
	}
	if len(b) == 0 {
		return nil // bbolt initializes an empty file
	}
	if err := walkBolt(b); err != nil {
		return corruptf("%s: %w", path, err)
	}
	return nil
}

// boltFile is the content of a bbolt file, and the pages visited so far.
type boltFile struct {
	data []byte
	page uint64 // page size in bytes
	end  uint64 // first page number beyond the used range
	seen map[uint64]bool
}

// walkBolt validates the content of a bbolt file.
func walkBolt(b []byte) error {
	page, err := boltPageSize(b)
	if err != nil {
		return err
	}
	var root, free, end, newest uint64
	for i := range uint64(2) {
		m, err := boltMetaAt(b, i, page)
		if err != nil {
			return err
		}
		if tx := binary.NativeEndian.Uint64(m[48:]); i == 0 || tx > newest {
			newest, root, free, end = tx, binary.NativeEndian.Uint64(m[16:]), binary.NativeEndian.Uint64(m[32:]), binary.NativeEndian.Uint64(m[40:])
		}
	}
	if have := uint64(len(b)) / page; have < end {
		return fmt.Errorf("is truncated: %d pages, but the header expects %d", have, end)
	}
	f := &boltFile{data: b, page: page, end: end, seen: map[uint64]bool{}}
	if err := f.tree(root, wholeBucket(), 0); err != nil {
		return err
	}
	return f.free(free)
}

// free validates the free list, if the file has one. bbolt overwrites any page that the list
// names, even one in use.
func (f *boltFile) free(id uint64) error {
	const notKept = math.MaxUint64
	if id == notKept {
		return nil
	}
	damaged := fmt.Errorf("page %d: the list of free pages is damaged", id)
	if id < 2 || id >= f.end || f.seen[id] {
		return damaged
	}
	head := f.data[id*f.page:]
	pages := uint64(binary.NativeEndian.Uint32(head[12:])) + 1
	if binary.NativeEndian.Uint64(head) != id || binary.NativeEndian.Uint16(head[8:]) != flagFree || pages > f.end-id {
		return damaged
	}
	ids, count := head[boltHeader:pages*f.page], uint64(binary.NativeEndian.Uint16(head[10:]))
	if count == math.MaxUint16 { // the count overflowed, and is stored in the first element
		ids, count = ids[8:], binary.NativeEndian.Uint64(ids)
	}
	if count > uint64(len(ids))/8 {
		return damaged
	}
	last := uint64(1)
	for i := range count {
		next := binary.NativeEndian.Uint64(ids[i*8:])
		if next <= last || next >= f.end || f.seen[next] || next >= id && next < id+pages {
			return damaged
		}
		last = next
	}
	return nil
}

// boltPageSize returns the page size from the first header.
func boltPageSize(b []byte) (uint64, error) {
	if len(b) < boltHeader+boltMeta {
		return 0, fmt.Errorf("is truncated at %d bytes", len(b))
	}
	page := uint64(binary.NativeEndian.Uint32(b[boltHeader+8:]))
	if page < 512 || page > 1<<16 || page&(page-1) != 0 {
		return 0, errors.New("header 0 is damaged")
	}
	return page, nil
}

func boltMetaAt(b []byte, i, page uint64) ([]byte, error) {
	if uint64(len(b)) < (i+1)*page {
		return nil, fmt.Errorf("is truncated at %d bytes", len(b))
	}
	m := b[i*page+boltHeader:][:boltMeta]
	sum := fnv.New64a()
	_, _ = sum.Write(m[:boltMeta-8])
	flags := binary.NativeEndian.Uint16(b[i*page+8:])
	if flags != flagMeta || binary.NativeEndian.Uint32(m) != boltMagic || binary.NativeEndian.Uint64(m[boltMeta-8:]) != sum.Sum64() {
		return nil, fmt.Errorf("header %d is damaged; the other header may lack the newest entries", i)
	}
	return m, nil
}

// subtree is what a bucket's B+tree requires of a page and its descendants.
type subtree struct {
	from, below []byte // the range of their keys; a nil bound is open
	leafDepth   *int   // the depth of all leaves of the bucket; -1 until one is found
}

func wholeBucket() subtree { return subtree{leafDepth: new(-1)} }

func (s subtree) contains(key []byte) bool {
	return bytes.Compare(key, s.from) >= 0 && (s.below == nil || bytes.Compare(key, s.below) < 0)
}

// tree validates page id and its descendants.
func (f *boltFile) tree(id uint64, in subtree, depth int) error {
	if id < 2 || id >= f.end || depth > boltMaxDepth {
		return fmt.Errorf("invalid reference to page %d", id)
	}
	head := f.data[id*f.page:]
	pages := uint64(binary.NativeEndian.Uint32(head[12:])) + 1
	if binary.NativeEndian.Uint64(head) != id || pages > f.end-id {
		return fmt.Errorf("page %d is damaged", id)
	}
	for used := id; used < id+pages; used++ {
		if f.seen[used] {
			return fmt.Errorf("page %d is used twice", used)
		}
		f.seen[used] = true
	}
	if err := f.elements(head[:pages*f.page], in, depth); err != nil {
		return fmt.Errorf("page %d: %w", id, err)
	}
	return nil
}

// elements validates page p and the pages that it refers to.
func (f *boltFile) elements(p []byte, in subtree, depth int) error {
	damaged := errors.New("is damaged")
	flags, count := binary.NativeEndian.Uint16(p[8:]), uint64(binary.NativeEndian.Uint16(p[10:]))
	next, size := boltHeader+count*boltElement, uint64(len(p)) // expected offset of the next key
	if flags != flagBranch && flags != flagLeaf || next > size {
		return damaged
	}
	// bbolt zeroes the unused part of a page, so any other byte shows that the count was lost.
	if count == 0 && len(bytes.TrimLeft(p[boltHeader:], "\x00")) > 0 {
		return damaged
	}
	if flags == flagLeaf {
		if *in.leafDepth >= 0 && *in.leafDepth != depth {
			return damaged
		}
		*in.leafDepth = depth
	}
	var last []byte
	var lastChild uint64
	for i := range count {
		at := boltHeader + i*boltElement
		e := p[at:][:boltElement]
		var pos, keySize, valueSize, kind, child uint64
		if flags == flagBranch {
			pos, keySize, child = uint64(binary.NativeEndian.Uint32(e)), uint64(binary.NativeEndian.Uint32(e[4:])), binary.NativeEndian.Uint64(e[8:])
		} else {
			kind, pos = uint64(binary.NativeEndian.Uint32(e)), uint64(binary.NativeEndian.Uint32(e[4:]))
			keySize, valueSize = uint64(binary.NativeEndian.Uint32(e[8:])), uint64(binary.NativeEndian.Uint32(e[12:]))
		}
		if at+pos != next || next+keySize+valueSize > size || kind > elementBucket {
			return damaged
		}
		key := p[next:][:keySize]
		value := p[next+keySize:][:valueSize]
		next += keySize + valueSize
		if i > 0 && bytes.Compare(key, last) <= 0 || !in.contains(key) {
			return damaged
		}
		switch {
		case flags == flagBranch && i > 0: // this key ends the range of the previous child
			if err := f.tree(lastChild, subtree{last, key, in.leafDepth}, depth+1); err != nil {
				return err
			}
		case kind == elementBucket:
			if err := f.bucket(value, depth+1); err != nil {
				return err
			}
		}
		last, lastChild = key, child
	}
	if flags == flagBranch {
		return f.tree(lastChild, subtree{last, in.below, in.leafDepth}, depth+1)
	}
	return nil
}

// bucket validates a bucket, which has its own pages or is inline in v.
func (f *boltFile) bucket(v []byte, depth int) error {
	if len(v) < 16 || depth > boltMaxDepth {
		return errors.New("is damaged")
	}
	if root := binary.NativeEndian.Uint64(v); root != 0 {
		return f.tree(root, wholeBucket(), depth)
	}
	if len(v) < 16+boltHeader {
		return errors.New("is damaged")
	}
	return f.elements(v[16:], wholeBucket(), depth)
}
