package postgres

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"

	"github.com/forestall/forestall/drivers/owned"
)

// The framing of WAL pages and records. It is the same in every supported version
// (access/xlog_internal.h and access/xlogrecord.h in PostgreSQL).
const (
	pageSize        = 8 << 10
	shortPageHeader = 24
	longPageHeader  = 40 // on the first page of a segment
	recordHeader    = 24
	recordCRCAt     = 20
	// pageOverwrites flags a page that replaces the rest of a record lost in a crash.
	pageOverwrites = 0x0008
)

// recordType is a WAL record's resource manager and operation.
type recordType struct{ manager, operation byte }

var (
	switchSegment    = recordType{0, 0x40}
	createTablespace = recordType{5, 0x00}

	castagnoli = crc32.MakeTable(crc32.Castagnoli)

	errEndOfWAL    = errors.New("end of WAL")
	errOverwritten = errors.New("incomplete WAL record was overwritten")
)

// walReader reads pg_wal without a running server. Like PostgreSQL, it takes each
// segment from the highest timeline that has it.
type walReader struct {
	dir         *os.Root
	names       []string
	segmentSize uint64

	file    *os.File // the open segment, or nil
	segment uint64
	page    [pageSize]byte
	pageAt  uint64 // LSN of page; 0 if none is loaded
}

func openWAL(p resourceDir, a owned.Account, segmentSize uint64) (*walReader, error) {
	if segmentSize < 1<<20 || segmentSize > 1<<30 || segmentSize&(segmentSize-1) != 0 {
		return nil, fmt.Errorf("invalid WAL segment size %d", segmentSize)
	}
	dir, err := openOwned(filepath.Join(p.Data(), "pg_wal"), a)
	if err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir.Name())
	if err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	w := &walReader{dir: dir, segmentSize: segmentSize}
	for _, e := range entries {
		w.names = append(w.names, e.Name())
	}
	return w, nil
}

func (w *walReader) close() error { return errors.Join(w.closeSegment(), w.dir.Close()) }

func (w *walReader) closeSegment() error {
	f := w.file
	if w.file = nil; f == nil {
		return nil
	}
	return f.Close()
}

// timeline returns the timeline of the byte before lsn, or 0 if its segment is missing.
func (w *walReader) timeline(lsn uint64) uint32 { return timelineAt(w.names, lsn, w.segmentSize) }

// openSegment makes w.file the segment that holds the byte at lsn.
func (w *walReader) openSegment(lsn uint64) (err error) {
	if w.file != nil && w.segment == lsn/w.segmentSize {
		return nil
	}
	if err := w.closeSegment(); err != nil {
		return err
	}
	names := filesOf(w.names, lsn+1, w.segmentSize)
	if len(names) == 0 {
		return errEndOfWAL
	}
	w.segment = lsn / w.segmentSize
	w.file, err = w.dir.Open(names[0])
	return err
}

// loadPage reads the page that holds lsn.
func (w *walReader) loadPage(lsn uint64) error {
	at := lsn - lsn%pageSize
	if w.pageAt == at && at != 0 {
		return nil
	}
	w.pageAt = 0
	if err := w.openSegment(at); err != nil {
		return err
	}
	switch _, err := w.file.ReadAt(w.page[:], int64(at%w.segmentSize)); {
	case errors.Is(err, io.EOF):
		return errEndOfWAL
	case err != nil:
		return err
	case binary.NativeEndian.Uint64(w.page[8:]) != at: // never written, or from a recycled segment
		return errEndOfWAL
	}
	w.pageAt = at
	return nil
}

// read passes n bytes of a WAL record to consume, beginning at lsn and skipping page headers.
// start is the LSN of the record. It returns the LSN after the last byte read.
func (w *walReader) read(start, lsn, n uint64, consume func([]byte)) (uint64, error) {
	for n > 0 {
		if err := w.loadPage(lsn); err != nil {
			return lsn, err
		}
		switch {
		case lsn%pageSize != 0:
		case lsn != start && binary.NativeEndian.Uint16(w.page[2:])&pageOverwrites != 0:
			return lsn, errOverwritten
		case lsn%w.segmentSize == 0:
			lsn += longPageHeader
		default:
			lsn += shortPageHeader
		}
		length := min(n, pageSize-lsn%pageSize)
		consume(w.page[lsn%pageSize:][:length])
		lsn, n = lsn+length, n-length
	}
	return lsn, nil
}

// record verifies the checksum of the WAL record at start and returns the LSN of the next
// record.
func (w *walReader) record(start uint64) (next uint64, kind recordType, err error) {
	header := make([]byte, 0, recordHeader)
	if next, err = w.read(start, start, recordHeader, func(b []byte) { header = append(header, b...) }); err != nil {
		return next, kind, err
	}
	length := uint64(binary.NativeEndian.Uint32(header))
	if length < recordHeader {
		return next, kind, errEndOfWAL
	}
	var crc uint32
	if next, err = w.read(start, next, length-recordHeader, func(b []byte) { crc = crc32.Update(crc, castagnoli, b) }); err != nil {
		return next, kind, err
	}
	if crc32.Update(crc, castagnoli, header[:recordCRCAt]) != binary.NativeEndian.Uint32(header[recordCRCAt:]) {
		return next, kind, errEndOfWAL
	}
	align := uint64(8)
	if kind = (recordType{header[17], header[16] & 0xF0}); kind == switchSegment {
		align = w.segmentSize
	}
	return (next + align - 1) / align * align, kind, nil
}

// firstRecord returns the LSN of the first record that begins in segment n or later.
func (w *walReader) firstRecord(n uint64) (uint64, error) {
	const remainderAt = 16
	lsn := n * w.segmentSize
	if err := w.loadPage(lsn); err != nil {
		return lsn, err
	}
	lsn, err := w.read(lsn, lsn, uint64(binary.NativeEndian.Uint32(w.page[remainderAt:])), func([]byte) {})
	return (lsn + 7) / 8 * 8, err
}

// head returns the first bytes of the valid record at start, including its header.
func (w *walReader) head(start uint64) (record []byte, err error) {
	const enough = 128
	collect := func(b []byte) { record = append(record, b...) }
	if _, err = w.read(start, start, 4, collect); err == nil {
		length := binary.NativeEndian.Uint32(record)
		record = nil
		_, err = w.read(start, start, min(enough, uint64(length)), collect)
	}
	return record, err
}

// scan reads records from lsn, which must be a record boundary, until the valid WAL
// ends or more returns false. It returns the end of the last record read. more may
// be nil.
func (w *walReader) scan(ctx context.Context, lsn uint64, more func(kind recordType, end uint64) bool) (uint64, error) {
	for ctx.Err() == nil {
		next, kind, err := w.record(lsn)
		switch {
		case errors.Is(err, errOverwritten):
		case errors.Is(err, errEndOfWAL):
			return lsn, nil
		case err != nil:
			return lsn, err
		case more != nil && !more(kind, next):
			return next, nil
		}
		lsn = next
	}
	return lsn, ctx.Err()
}

// copyRange writes the raw WAL from lsn up to end.
func (w *walReader) copyRange(to io.Writer, lsn, end uint64) error {
	for lsn < end {
		if err := w.openSegment(lsn); err != nil {
			return err
		}
		offset := lsn % w.segmentSize
		n := min(end-lsn, w.segmentSize-offset)
		if _, err := io.CopyN(to, io.NewSectionReader(w.file, int64(offset), int64(n)), int64(n)); err != nil {
			return err
		}
		lsn += n
	}
	return nil
}
