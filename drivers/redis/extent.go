package redis

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/db/resp"
)

// extent describes how much of a timeline a copy of the data has (docs/adr/0072). It is stored in the
// state file and in the data.
type extent struct {
	Timeline uint32 `json:"timeline"`
	// Offset is a lower bound of the replication offset, unless Exact is set.
	Offset uint64 `json:"offset,omitempty"`
	Exact  bool   `json:"exact,omitempty"`
	// Mark is the last progress mark, and Tail the size of the writes from there on. 0 means unknown.
	Mark uint64 `json:"mark,omitempty"`
	Tail uint64 `json:"tail,omitempty"`
	// Whole is true if the timeline has ended, and the copy has its last write.
	Whole bool `json:"whole,omitempty"`
}

// contains reports whether a copy at e is proven to have every write of a copy at other.
func (e extent) contains(other extent) bool {
	switch {
	case e.Timeline != other.Timeline || e.Timeline == 0:
		return false
	case e.Whole, other.Exact && e.Offset >= other.Offset:
		return true
	case e.Mark != other.Mark:
		return e.Mark > other.Mark
	}
	return other.Tail != 0 && e.Tail >= other.Tail
}

func (e extent) position() forestall.Position {
	return forestall.Position{Timeline: e.Timeline, Offset: e.Offset}
}

// withTail returns e with a measured tail.
func (e extent) withTail(tail uint64) extent {
	if e.Tail = tail; !e.Exact {
		e.Offset = e.Mark + tail
	}
	return e
}

// queryExtent returns the extent of a server in state s, without its tail. mark is the command that
// begins the tail, or "" if that cannot be measured.
func queryExtent(ctx context.Context, c *resp.Conn, s state) (e extent, mark string, err error) {
	if !s.position().Known() {
		return e, "", nil
	}
	at, mark, err := readProgress(ctx, c)
	if at.Timeline != s.timeline {
		at, mark = forestall.Position{}, ""
	}
	e = extent{Timeline: s.timeline, Offset: at.Offset, Mark: at.Offset}
	// A server that has loaded files without an offset reports 0 or 1.
	if s.linked || s.offset > 1 && s.offset >= e.Mark {
		e.Offset, e.Exact = s.offset, true
	}
	return e, mark, err
}

// measuredTail caches the result of appendLog.tail.
type measuredTail struct {
	key  [3]string
	tail uint64
}

// measure returns the extent of the local server, which is in state s.
func (d *Driver) measure(ctx context.Context, p resourceDir, r record, c *resp.Conn, s state) (extent, error) {
	e, mark, err := queryExtent(ctx, c, s)
	if err != nil || e.Timeline == 0 {
		return e, err
	}
	if !s.logged {
		e.Whole = r.Source == "" && s.position().Contains(r.Saved)
		return e, nil
	}
	log := readAppendLog(p, r, s.rewriting)
	if mark != "" && !s.logBehind {
		cached, _ := d.tails.Load(p.String())
		last, _ := cached.(measuredTail)
		if key := [3]string{s.run, log.end, mark}; last.key != key {
			last = measuredTail{key, log.tail(mark)}
			d.tails.Store(p.String(), last)
		}
		e = e.withTail(last.tail)
	}
	// Releases up to 0.4.0 did not record FinalLog.
	if r.Final.Timeline == e.Timeline && (r.FinalLog == "" || r.FinalLog == log.end) {
		e.Offset, e.Whole = max(e.Offset, r.Final.Offset), r.FinalLog != ""
	}
	return e, nil
}

// The history lists, for each recent timeline that the data descends from, the extent at which the next
// promotion left it. Like the timeline, it is a function library.
const (
	historyLibrary = "forestall_history"
	historyLength  = 64
)

func historyCode(history []extent) string {
	text, _ := json.Marshal(history[max(0, len(history)-historyLength):]) // it has only numbers
	return fmt.Sprintf("#!lua name=%s\nredis.register_function{function_name='%[1]s', callback=function() return '%s' end, flags={'no-writes'}}", historyLibrary, text)
}

// readHistory returns nil if the data has no valid history.
func readHistory(ctx context.Context, c *resp.Conn) (history []extent, err error) {
	v, err := c.Do(ctx, "FUNCTION", "LIST", "LIBRARYNAME", historyLibrary, "WITHCODE")
	_, rest, _ := strings.Cut(libraryCode(v), "return '")
	if text, _, _ := strings.Cut(rest, "'"); json.Unmarshal([]byte(text), &history) != nil {
		return nil, err
	}
	return history, err
}

// withEnd returns history with e as the end of its timeline.
func withEnd(history []extent, e extent) []extent {
	return append(slices.DeleteFunc(history, func(h extent) bool { return h.Timeline == e.Timeline }), e)
}
