package events

import (
	"bytes"
	"encoding/json"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// WithoutOutput returns the events without the output of workloads that they quote. Events are
// readable by viewers, and are copied to the audit log.
func WithoutOutput(events []forestall.Event) []forestall.Event {
	events = slices.Clone(events)
	for i := range events {
		events[i].Message, events[i].Object = forestall.HideOutput(events[i].Message), hideInJSON(events[i].Object)
	}
	return events
}

// hideInJSON applies HideOutput to each string in compact JSON.
func hideInJSON(object []byte) []byte {
	var out []byte
	copied := 0
	for begin := bytes.IndexByte(object, '"'); begin >= 0; {
		end := begin + 1
		for ; end < len(object) && object[end] != '"'; end++ {
			if object[end] == '\\' {
				end++
			}
		}
		end = min(end+1, len(object))
		var text string
		if literal := object[begin:end]; bytes.ContainsAny(literal, " ⟦") && json.Unmarshal(literal, &text) == nil { // skips keys, names and times
			if hidden := forestall.HideOutput(text); hidden != text {
				encoded, _ := json.Marshal(hidden) // a string cannot fail
				out, copied = append(append(out, object[copied:begin]...), encoded...), end
			}
		}
		if begin = bytes.IndexByte(object[end:], '"'); begin >= 0 {
			begin += end
		}
	}
	if out == nil {
		return object
	}
	return append(out, object[copied:]...)
}
