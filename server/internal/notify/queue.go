package notify

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/receiver"
)

const (
	headKey    = "notify/head"
	pagePrefix = "notify/page/"
)

// head is the record of what has been queued.
type head struct {
	// Last is the number of the newest entry.
	Last uint64 `json:"last"`
	// Floor is the time before which no action gets a notice any more, because the queue could not show
	// whether it has had one.
	Floor time.Time `json:"floor"`
	// Alerts is the revision up to which the changes of alerts are queued.
	Alerts uint64 `json:"alerts"`
	// Closed is the entry up to which the incidents of notices have been closed.
	Closed uint64 `json:"closed"`
}

// entry is a queued message.
type entry struct {
	Number uint64 `json:"number"`
	// Only names the one receiver that gets it. It is empty if all do.
	Only string `json:"only,omitempty"`
	receiver.Message
}

// page is a record with consecutive entries, which are either all notices or none. It never changes.
type page struct {
	key      string
	revision uint64
	queuedAt time.Time
	entries  []entry
}

type pageRecord struct {
	QueuedAt time.Time `json:"queued_at"`
	Entries  []entry   `json:"entries"`
}

func pageKey(first uint64) string { return fmt.Sprintf("%s%020d", pagePrefix, first) }

func (p page) last() uint64       { return p.entries[len(p.entries)-1].Number }
func (p page) holdsNotices() bool { return p.entries[0].Notice != nil }

// queue is the decoded queue of one state. It must not be modified.
type queue struct {
	head
	revision uint64 // of the head; 0 if there is none
	pages    []page
	notices  map[string]bool // by ID
}

// queueCache decodes each page once. Every change of the pages also writes the head.
type queueCache struct {
	mu     sync.Mutex
	latest queue
}

func (c *queueCache) of(s fsm.State) queue {
	c.mu.Lock()
	defer c.mu.Unlock()
	record := s.SecurityRecord(headKey)
	if record.Index == c.latest.revision {
		return c.latest
	}
	known := map[string]page{}
	for _, p := range c.latest.pages {
		known[p.key] = p
	}
	q := queue{revision: record.Index, notices: map[string]bool{}}
	_ = json.Unmarshal(record.Value, &q.head) // there is none at first, and after a restore
	for _, r := range s.SecurityRecords(pagePrefix) {
		p := known[r.Key]
		if p.revision != r.Index {
			var decoded pageRecord
			if json.Unmarshal(r.Value, &decoded) != nil || len(decoded.Entries) == 0 {
				continue
			}
			p = page{r.Key, r.Index, decoded.QueuedAt, decoded.Entries}
		}
		q.pages = append(q.pages, p)
		for _, e := range p.entries {
			if e.Notice != nil {
				q.notices[e.Notice.ID] = true
			}
		}
	}
	c.latest = q
	return q
}

// pending returns the entries that a receiver has yet to get, in order.
func (q queue) pending(name string, t receiver.Target, p progress) (entries []entry) {
	first := slices.IndexFunc(q.pages, func(pg page) bool { return pg.last() > p.Cursor })
	if first < 0 || !p.Started {
		return nil
	}
	for _, pg := range q.pages[first:] {
		for _, e := range pg.entries {
			if e.Number > p.Cursor && e.Number != p.Ahead && (e.Only == "" || e.Only == name) && t.Takes(e.Message) {
				entries = append(entries, e)
			}
		}
	}
	return entries
}
