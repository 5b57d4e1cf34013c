package fsm

import (
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// SecurityRecord is a replicated value that controls access to the cluster, such as its
// keys or a request for approval. No transition depends on it, so the state machine
// does not interpret it. It never appears in events.
type SecurityRecord struct {
	Key     string    `json:"key"`
	Value   []byte    `json:"value,omitempty"`
	Expires time.Time `json:"expires,omitzero"` // zero means never
	Backup  bool      `json:"backup,omitempty"` // the record is included in saved snapshots
	Index   uint64    `json:"index"`
}

// PutSecurity stores a record, or deletes it if its value is empty. Record.Index must
// be that of the stored record, or 0 if there is none.
type PutSecurity struct {
	Record SecurityRecord `json:"record"`
	// Event and Message are the type and text of the event to emit, if any.
	Event   string `json:"event,omitempty"`
	Message string `json:"message,omitempty"`
}

func (PutSecurity) command() {}

// SecurityRecord returns the record with the given key. If there is none, only Key is set.
func (s State) SecurityRecord(key string) SecurityRecord {
	r, _ := s.security.get(key)
	r.Key = key
	return r
}

// SecurityRecords returns the records whose keys start with prefix. Some may have expired.
func (s State) SecurityRecords(prefix string) []SecurityRecord { return s.security.list(prefix) }

func (t *tx) putSecurity(c PutSecurity) error {
	r := c.Record
	if t.SecurityRecord(r.Key).Index != r.Index {
		return fmt.Errorf("%s was changed by another request: %w", r.Key, forestall.ErrConflict)
	}
	for _, old := range t.security.list("") {
		if old.Key == r.Key || !old.Expires.IsZero() && !old.Expires.After(t.now) {
			t.security.del(old.Key)
		}
	}
	if r.Index = t.index; len(r.Value) > 0 {
		t.security.put(r.Key, r)
	}
	if c.Event != "" {
		t.emit(c.Event, info, forestall.Event{}, nil, "%s", c.Message)
	}
	return nil
}

// copySecurity adds the records of from that belong in a backup and that t lacks.
func (t *tx) copySecurity(from State) {
	for _, r := range from.security.list("") {
		if _, exists := t.security.get(r.Key); r.Backup && !exists {
			t.security.put(r.Key, r)
		}
	}
}
