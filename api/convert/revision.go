package convert

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestallpb"
)

// Revision is a position in the event history. It is written "index.seq" and serves as
// the ID of a server-sent event. The zero value precedes all events.
type Revision struct {
	Index uint64
	Seq   int32
}

// RevisionOf returns the revision of e.
func RevisionOf(e *forestallpb.Event) Revision { return Revision{e.GetIndex(), e.GetSeq()} }

// ParseRevision reads "index.seq" or "index"; the latter is after all events of
// that index.
func ParseRevision(s string) (Revision, error) {
	index, seq, both := strings.Cut(s, ".")
	i, err := strconv.ParseUint(index, 10, 64)
	if err != nil {
		return Revision{}, fmt.Errorf("%q is not a revision: use index or index.seq, such as 1042.0", s)
	}
	if !both {
		return Revision{i, 1<<31 - 1}, nil
	}
	n, err := strconv.ParseInt(seq, 10, 32)
	if err != nil || n < 0 {
		return Revision{}, fmt.Errorf("%q is not a revision: use index or index.seq, such as 1042.0", s)
	}
	return Revision{i, int32(n)}, nil
}

func (r Revision) String() string { return fmt.Sprintf("%d.%d", r.Index, r.Seq) }

// After returns the index from which to resume a watch without missing events after r.
// Events at r's own index are delivered again; use Seen to skip them. A real event
// never yields 0, which would request new events only, because index 1 has no events.
func (r Revision) After() uint64 {
	if r.Seq == 1<<31-1 || r.Index <= 1 {
		return r.Index
	}
	return r.Index - 1
}

// Seen reports whether e is at or before r.
func (r Revision) Seen(e *forestallpb.Event) bool {
	return e.GetIndex() < r.Index || e.GetIndex() == r.Index && e.GetSeq() <= r.Seq
}

// WatchingHeader is the response header sent as soon as a watch starts. It lets a
// gateway distinguish an idle watch from a rejected one.
const WatchingHeader = "forestall-watching"
