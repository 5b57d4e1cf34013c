package postgres

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"strconv"
	"time"
)

// transactionManager is the resource manager of the WAL records that end or prepare a transaction.
const transactionManager = 1

// relation identifies a table's file in WAL records.
type relation struct{ database, file uint32 }

// commits summarizes the transactions in a range of WAL.
type commits struct {
	count int
	last  time.Time // zero if they were only prepared
}

// clientCommits finds the transactions that were committed or prepared after the LSN from, and
// returns where the readable WAL ends. It ignores only those that are known to be Forestall's: test
// commits, and changes of nothing but the tables in own.
func (w *walReader) clientCommits(ctx context.Context, from uint64, own []relation) (found commits, end uint64, err error) {
	const (
		heap2, heap, message            = 9, 10, 21
		commit, prepare, commitPrepared = 0x00, 0x10, 0x30
		multiInsert, inPlace            = 0x50, 0x70
	)
	ours := map[uint32]bool{}
	lsn, err := w.firstRecord(from / w.segmentSize) // a transaction may have begun before from
	for (err == nil || errors.Is(err, errOverwritten)) && ctx.Err() == nil {
		var kind recordType
		var record []byte
		end = lsn
		if lsn, kind, err = w.record(end); err == nil {
			record, err = w.head(end)
		}
		if err != nil {
			continue
		}
		xid, operation := binary.NativeEndian.Uint32(record[4:]), kind.operation&0x70
		soFar, seen := ours[xid]
		switch {
		case kind.manager == heap && operation != inPlace, kind.manager == heap2 && operation == multiInsert:
			ours[xid] = (soFar || !seen) && slices.Contains(own, firstRelation(record))
		case kind.manager == message:
			// A test commit names its transaction, because the message is in a subtransaction. Earlier releases sent no text.
			_, text, isOurs := bytes.Cut(mainData(record), []byte("\x00forestall\x00"))
			if top, err := strconv.ParseUint(string(text), 10, 64); isOurs && err == nil {
				xid, text = uint32(top), nil
				soFar, seen = ours[xid]
			}
			ours[xid] = (soFar || !seen) && isOurs && len(text) == 0
		case kind.manager == transactionManager && (operation == commit || operation == prepare || operation == commitPrepared):
			if delete(ours, xid); lsn <= from || soFar && operation == commit {
				continue
			}
			found.count++
			if data := mainData(record); operation != prepare && len(data) >= 8 {
				found.last = walTime(data)
			}
		}
	}
	if errors.Is(err, errEndOfWAL) {
		err = nil
	}
	return found, end, errors.Join(err, ctx.Err())
}

// firstRelation returns the table of a record's first block, or the zero value (access/xlogrecord.h in PostgreSQL).
func firstRelation(record []byte) relation {
	const lastBlockID, hasImage, hasHole, compressed = 32, 0x10, 0x01, 0x1C
	block := record[recordHeader:]
	if len(block) < 23 || block[0] > lastBlockID {
		return relation{}
	}
	at := 4
	if block[1]&hasImage != 0 {
		if at += 5; block[8]&hasHole != 0 && block[8]&compressed != 0 {
			at += 2
		}
	}
	return relation{binary.NativeEndian.Uint32(block[at+4:]), binary.NativeEndian.Uint32(block[at+8:])}
}
