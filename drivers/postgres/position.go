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

	"github.com/forestall/forestall"
)

// parseLSN reads an offset as PostgreSQL writes it, such as 0/16B3748.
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

// fork is the end of one timeline in the past of another.
type fork struct {
	timeline uint32
	end      uint64
}

// parseHistory reads a timeline history file: number, end, reason a line.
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

// origin is where a standby's data is to come from.
type origin struct {
	system   string
	timeline uint32
	history  []fork
}

// local is the data that a resource has, its server stopped or in recovery.
type local struct {
	history  []fork // of the timeline of at; empty if unknown
	promoted bool   // it was the primary of that timeline
	system   string
	at       forestall.Position // end of all the log it has
	rewinds  bool               // pg_rewind could work on it
	broken   bool               // a rewind was cut short
}

// means is how data becomes that of a standby.
type means string

const (
	follow means = "follow" // its log is a part of the source's
	rewind means = "rewind" // it parted from the source's: take back what it has more
	afresh means = "copy"
)

// cheapest chooses the cheapest means that is safe; l and o are one system.
func cheapest(l local, o origin) (means, string) {
	switch end, known := o.endOf(l.at.Timeline); {
	case l.broken:
		return afresh, "an earlier pg_rewind was interrupted"
	case known && collides(l, o):
		return afresh, fmt.Sprintf("this server and the source each have a different timeline %d, which pg_rewind cannot repair", l.at.Timeline)
	case known && l.at.Offset <= end:
		return follow, fmt.Sprintf("position %s is in the source's history", l.at)
	case l.rewinds:
		return rewind, fmt.Sprintf("position %s has diverged from the source's timeline %d", l.at, o.timeline)
	default:
		return afresh, fmt.Sprintf("position %s has diverged from the source's timeline %d, and pg_rewind needs wal_log_hints or data checksums", l.at, o.timeline)
	}
}

// endOf is where a timeline ends in the source's past; its own has no end yet.
func (o origin) endOf(timeline uint32) (uint64, bool) {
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

// segment is the part of a WAL file's name that follows its timeline: of the
// file that holds the byte before at.
func segment(at, size uint64) string {
	n := (max(at, 1) - 1) / size
	per := uint64(1<<32) / size
	return fmt.Sprintf("%08X%08X", n/per, n%per)
}

// timelineAt is the timeline of the log at an offset: the highest that has a
// file of that segment among names, those of pg_wal. A standby receives a file
// of a timeline only after the server found that its own data leads there.
func timelineAt(names []string, at, size uint64) uint32 {
	for _, n := range filesOf(names, at, size) {
		if tl, err := strconv.ParseUint(n[:8], 16, 32); err == nil {
			return uint32(tl)
		}
	}
	return 0
}

// filesOf are those of the segment of an offset, the highest timeline's first.
func filesOf(names []string, at, size uint64) []string {
	part := segment(at, size)
	all := slices.DeleteFunc(slices.Clone(names), func(n string) bool { return len(n) != 24 || n[8:] != part })
	slices.Sort(all)
	slices.Reverse(all)
	return all
}

// slotPrefix is of every replication slot that is ours.
const slotPrefix = "forestall_"

// slotName is the replication slot of a resource: its id with what a slot's
// name may not have written as two letters, so that no two ids share one; an id
// too long for that ends in a hash.
func slotName(id forestall.ResourceID) string {
	s := slotPrefix + strings.NewReplacer("-", "__", ".", "_d", "+", "_p").Replace(string(id))
	if len(s) < 64 {
		return s
	}
	h := fnv.New64a()
	h.Write([]byte(id)) //nolint:errcheck // a hash's Write returns no error
	return fmt.Sprintf("%s_h%016x", s[:45], h.Sum64())
}

// setting quotes the value of a setting in postgresql.conf.
func setting(value string) string {
	return "'" + strings.NewReplacer(`\`, `\\`, "'", "''").Replace(value) + "'"
}

// conninfo writes a libpq connection string; pairs are name, value, ...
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

// scram makes the verifier that PostgreSQL stores for a password (RFC 5802,
// RFC 7677), so that the password itself never reaches a server or its log.
func scram(password string, salt []byte) (string, error) {
	const iterations = 4096 // PostgreSQL's own
	salted, err := pbkdf2.Key(sha256.New, password, salt, iterations, sha256.Size)
	if err != nil {
		return "", err
	}
	sign := func(key []byte, text string) []byte {
		m := hmac.New(sha256.New, key)
		m.Write([]byte(text)) //nolint:errcheck // a hash's Write returns no error
		return m.Sum(nil)
	}
	stored := sha256.Sum256(sign(salted, "Client Key"))
	b64 := base64.StdEncoding.EncodeToString
	return fmt.Sprintf("SCRAM-SHA-256$%d:%s$%s:%s", iterations, b64(salt), b64(stored[:]), b64(sign(salted, "Server Key"))), nil
}
