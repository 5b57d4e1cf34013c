package postgres

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"hash/fnv"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// parseLSN parses an LSN in PostgreSQL's format, such as 0/16B3748.
func parseLSN(s string) (uint64, error) {
	hi, lo, ok := strings.Cut(s, "/")
	h, err1 := strconv.ParseUint(hi, 16, 32)
	l, err2 := strconv.ParseUint(lo, 16, 32)
	if !ok || err1 != nil || err2 != nil {
		return 0, fmt.Errorf("invalid LSN %q", s)
	}
	return h<<32 | l, nil
}

func parsePosition(timeline, lsn string) (forestall.Position, error) {
	n, err := strconv.ParseUint(timeline, 10, 32)
	if err != nil {
		return forestall.Position{}, fmt.Errorf("invalid timeline %q", timeline)
	}
	at, err := parseLSN(lsn)
	return forestall.Position{Timeline: uint32(n), Offset: at}, err
}

// fork is an entry of a timeline history file: an ancestor timeline and the LSN at which the
// next timeline branched off.
type fork struct {
	timeline uint32
	end      uint64
}

// parseHistory parses a timeline history file. Each line has a timeline, its end LSN and a
// reason.
func parseHistory(content string) ([]fork, error) {
	var out []fork
	for line := range strings.Lines(content) {
		f := strings.Fields(line)
		if len(f) == 0 || strings.HasPrefix(f[0], "#") {
			continue
		}
		if len(f) < 2 {
			return nil, fmt.Errorf("invalid line in the timeline history: %q", line)
		}
		p, err := parsePosition(f[0], f[1])
		if err != nil {
			return nil, fmt.Errorf("timeline history: %w", err)
		}
		out = append(out, fork{p.Timeline, p.Offset})
	}
	return out, nil
}

// sourceInfo describes the server that a standby is to replicate from.
type sourceInfo struct {
	system   string
	timeline uint32
	history  []fork
	replaced uint32 // the last timeline that a restore abandoned, or 0
}

// localData describes the data of a server that is stopped or in recovery.
type localData struct {
	history           []fork             // of the timeline of at; empty if unknown
	promoted          bool               // it was the primary of that timeline
	at                forestall.Position // the end of its WAL
	rewindable        bool               // wal_log_hints or checksums are on, as pg_rewind requires
	rewindInterrupted bool               // an earlier pg_rewind did not complete
}

// rejoinMethod is how existing data is turned into a standby of a source.
type rejoinMethod string

const (
	rejoinByStreaming rejoinMethod = "follow" // the local WAL is a prefix of the source's
	rejoinByRewind    rejoinMethod = "rewind" // the local WAL has diverged, so run pg_rewind
	rejoinByCopy      rejoinMethod = "copy"
)

// chooseRejoinMethod returns the cheapest safe way to make the local data l a standby of the
// source o (streaming, pg_rewind or a full copy), and the reason. l and o must have the same
// system identifier.
func chooseRejoinMethod(l localData, o sourceInfo) (rejoinMethod, string) {
	switch end, known := o.endOf(l.at.Timeline); {
	case l.rewindInterrupted:
		return rejoinByCopy, "an earlier pg_rewind was interrupted"
	case known && collides(l, o):
		return rejoinByCopy, fmt.Sprintf("this server and the source each have a different timeline %d, which pg_rewind cannot repair", l.at.Timeline)
	case known && l.at.Offset <= end:
		return rejoinByStreaming, fmt.Sprintf("position %s is in the source's history", l.at)
	case l.rewindable:
		return rejoinByRewind, fmt.Sprintf("position %s has diverged from the source's timeline %d", l.at, o.timeline)
	default:
		return rejoinByCopy, fmt.Sprintf("position %s has diverged from the source's timeline %d, and pg_rewind needs wal_log_hints or data checksums", l.at, o.timeline)
	}
}

// endOf returns the LSN at which a timeline ends in the source's history, or false if it is
// not in that history. For the source's current timeline, it returns the maximum LSN.
func (o sourceInfo) endOf(timeline uint32) (uint64, bool) {
	if timeline == o.timeline {
		return 1<<64 - 1, true
	}
	for _, f := range o.history {
		if f.timeline == timeline {
			return f.end, true
		}
	}
	return 0, false
}

// segment returns the name, without the timeline prefix, of the WAL file that holds the byte
// before at.
func segment(at, size uint64) string {
	n := (max(at, 1) - 1) / size
	per := uint64(1<<32) / size
	return fmt.Sprintf("%08X%08X", n/per, n%per)
}

// timelineAt returns the highest timeline that has a WAL file for the given LSN. names lists
// the files in pg_wal. The result is reliable because a standby receives a timeline's files
// only after checking that its own data leads to that timeline.
func timelineAt(names []string, at, size uint64) uint32 {
	for _, n := range filesOf(names, at, size) {
		if tl, err := strconv.ParseUint(n[:8], 16, 32); err == nil {
			return uint32(tl)
		}
	}
	return 0
}

// filesOf returns the WAL files of the segment at an LSN, highest timeline first.
func filesOf(names []string, at, size uint64) []string {
	part := segment(at, size)
	all := slices.DeleteFunc(slices.Clone(names), func(n string) bool { return len(n) != 24 || n[8:] != part })
	slices.Sort(all)
	slices.Reverse(all)
	return all
}

// slotPrefix starts the name of every replication slot that Forestall creates.
const slotPrefix = "forestall_"

// slotName returns the name of a resource's replication slot. Characters that a slot name
// cannot contain are escaped, so that no two IDs share a slot. A name that is too long is
// truncated and ends in a hash.
func slotName(id forestall.ResourceID) string {
	s := slotPrefix + strings.NewReplacer("-", "__", ".", "_d", "+", "_p").Replace(string(id))
	if len(s) < 64 {
		return s
	}
	h := fnv.New64a()
	h.Write([]byte(id))
	return fmt.Sprintf("%s_h%016x", s[:45], h.Sum64())
}

// setting quotes the value of a setting in postgresql.conf.
func setting(value string) string {
	return "'" + strings.NewReplacer(`\`, `\\`, "'", "''").Replace(value) + "'"
}

// conninfo builds a libpq connection string from alternating names and values.
func conninfo(pairs ...string) string {
	var b strings.Builder
	for i := 0; i+1 < len(pairs); i += 2 {
		if i > 0 {
			b.WriteByte(' ')
		}
		fmt.Fprintf(&b, "%s='%s'", pairs[i], strings.NewReplacer(`\`, `\\`, "'", `\'`).Replace(pairs[i+1]))
	}
	return b.String()
}

// scram returns the SCRAM verifier that PostgreSQL stores for a password (RFC 5802, RFC 7677),
// so that the password itself never reaches a server or its log.
func scram(password string, salt []byte) (string, error) {
	const iterations = 4096 // PostgreSQL's default
	salted, err := pbkdf2.Key(sha256.New, password, salt, iterations, sha256.Size)
	if err != nil {
		return "", err
	}
	sign := func(key []byte, text string) []byte {
		m := hmac.New(sha256.New, key)
		m.Write([]byte(text))
		return m.Sum(nil)
	}
	stored := sha256.Sum256(sign(salted, "Client Key"))
	b64 := base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", iterations, b64(salt), b64(stored[:]), b64(sign(salted, "Server Key"))), nil
}
