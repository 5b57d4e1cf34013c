// Package register checks that the control plane is linearizable. Its clients
// concurrently read, write and compare-and-set records through the API, and Check
// verifies the resulting history.
package register

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// Kind is the type of an operation.
type Kind string

// The kinds.
const (
	Get Kind = "get"
	Put Kind = "put"
	Set Kind = "set if" // compare-and-set on the revision that was read
)

// Outcome is the result of an operation as the client saw it.
type Outcome string

// The outcomes.
const (
	OK       Outcome = "ok"
	Conflict Outcome = "conflict" // the record was at another revision
	Fail     Outcome = "fail"     // definitely not applied
	Unknown  Outcome = "unknown"  // may have been applied, or may be applied later
)

// Operation is one request and its response. Times are measured from the start of the
// history on one monotonic clock.
type Operation struct {
	Client   int           `json:"client"`
	Record   string        `json:"record"`
	Kind     Kind          `json:"kind"`
	If       uint64        `json:"if,omitempty"`       // the revision that Set expects
	Value    int64         `json:"value,omitempty"`    // the value written or read; unique for each write
	Revision uint64        `json:"revision,omitempty"` // the revision read or written; 0 if a write did not return one
	Called   time.Duration `json:"called_ns"`
	Returned time.Duration `json:"returned_ns"`
	Outcome  Outcome       `json:"outcome"`
	Error    string        `json:"error,omitempty"`
	Server   string        `json:"server,omitempty"` // the server that was called; empty means any
}

// state is the modelled state of a record. After a write that returned no revision, revision
// is 0 and the real one is only known to exceed floor.
type state struct {
	value           int64
	revision, floor uint64
}

// at reports whether the record may be at a revision.
func (s state) at(revision uint64) bool {
	return s.revision == revision || s.revision == 0 && revision > s.floor
}

func (s state) known() uint64 { return max(s.revision, s.floor) }

// step returns the possible states after applying o. It returns none if o's response is
// impossible in state s.
func (s state) step(o Operation) []state {
	done := state{value: o.Value, revision: o.Revision}
	maybe := []state{s, {value: o.Value, floor: s.known()}}
	switch {
	case o.Kind == Get && s.value == o.Value && s.at(o.Revision):
		return []state{done}
	case o.Kind == Put && o.Outcome == Unknown:
		return maybe
	case o.Revision == 0 && o.Outcome == OK && (o.Kind == Put || o.Kind == Set && s.at(o.If)):
		return maybe[1:]
	case o.Kind == Put && o.Revision > s.known():
		return []state{done}
	case o.Kind == Set && o.Outcome == Unknown && s.at(o.If):
		maybe[1].floor = o.If
		return maybe
	case o.Kind == Set && o.Outcome == Unknown, o.Kind == Set && o.Outcome == Conflict && s.revision != o.If:
		return []state{s}
	case o.Kind == Set && o.Outcome == OK && s.at(o.If) && o.Revision > o.If:
		return []state{done}
	}
	return nil
}

// Verdict is the result of checking a history.
type Verdict struct {
	Operations int `json:"operations"`
	Failed     int `json:"failed"`
	Unknown    int `json:"unknown"`
	// Illegal lists the records whose history is not linearizable.
	Illegal []string `json:"illegal,omitempty"`
	// Undecided lists the records whose check timed out.
	Undecided []string `json:"undecided,omitempty"`
	// Picture writes an HTML visualization of the first illegal record's history. It is
	// nil if there is none.
	Picture func(path string) error `json:"-"`
}

// Check checks the history of each record separately, for at most limit per record.
func Check(history []Operation, limit time.Duration) (v Verdict) {
	records := map[string][]porcupine.Operation{}
	var names []string
	for _, o := range history {
		v.Operations++
		returned := int64(o.Returned)
		switch o.Outcome {
		case Fail:
			v.Failed++
			continue // a later read of its value is then a violation
		case Unknown:
			v.Unknown++
			if o.Kind == Get {
				continue
			}
			returned = math.MaxInt64 // it may still be applied at any time
		}
		if records[o.Record] == nil {
			names = append(names, o.Record)
		}
		records[o.Record] = append(records[o.Record], porcupine.Operation{ClientId: o.Client, Input: o, Call: int64(o.Called), Output: o, Return: returned})
	}
	for _, name := range names {
		result, info := porcupine.CheckOperationsVerbose(model(), records[name], limit)
		switch result {
		case porcupine.Illegal:
			v.Illegal = append(v.Illegal, name)
			if v.Picture == nil {
				v.Picture = func(path string) error { return porcupine.VisualizePath(model(), info, path) }
			}
		case porcupine.Unknown:
			v.Undecided = append(v.Undecided, name)
		}
	}
	slices.Sort(v.Illegal)
	return v
}

func model() porcupine.Model {
	m := porcupine.NondeterministicModel{
		Init: func() []any { return []any{state{}} },
		Step: func(s, _, output any) (next []any) {
			for _, n := range s.(state).step(output.(Operation)) {
				next = append(next, n)
			}
			return next
		},
		DescribeOperation: func(_, output any) string {
			o := output.(Operation)
			switch o.Kind {
			case Get:
				return fmt.Sprintf("get: %d at %d", o.Value, o.Revision)
			case Put:
				return fmt.Sprintf("put %d: %s at %d", o.Value, o.Outcome, o.Revision)
			}
			return fmt.Sprintf("set %d if at %d: %s at %d", o.Value, o.If, o.Outcome, o.Revision)
		},
		DescribeState: func(s any) string { return fmt.Sprintf("%d at %d", s.(state).value, s.(state).revision) },
	}
	return m.ToModel()
}
