package incident

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/served"
)

// Incidents are stored as security records, which the state machine does not interpret (docs/adr/0392).
const (
	keyPrefix = "incident/"
	keptFor   = 400 * 24 * time.Hour
	// These limit a record to about 8 kB, and all of them to 80 MB. A usual one has 1 kB.
	maxStored, maxActions, maxOutages, maxText = 10000, 12, 12, 300
	// FinalAfter is how long after its end nothing more can belong to an incident.
	FinalAfter = quietFor + 15*time.Second
)

// stored is the record of one incident.
type stored struct {
	Summary []byte                  `json:"summary"` // a forestallpb.Incident whose entries are its actions
	Home    forestall.EnvironmentID `json:"home"`
	Node    forestall.NodeID        `json:"node,omitempty"` // that of Summary, for a search that decodes no other record
	Outages []served.Outage         `json:"outages,omitempty"`
	Final   bool                    `json:"final,omitempty"`

	record   fsm.SecurityRecord
	incident *forestallpb.Incident
}

func (s stored) period() period {
	p := period{from: s.incident.GetBegan().AsTime()}
	if p.to = p.from; s.incident.GetEnded() != nil {
		p.to = s.incident.GetEnded().AsTime()
	}
	return p
}

// load returns the stored incidents of g. Those of an earlier group with its name count only if that had the same home,
// because a role may be limited to environments.
func load(state fsm.State, g forestall.Group) (all []stored) {
	for _, record := range state.SecurityRecords(keyPrefix + string(g.Spec.ID) + "/") {
		s := stored{record: record, incident: new(forestallpb.Incident)}
		if json.Unmarshal(record.Value, &s) != nil || proto.Unmarshal(s.Summary, s.incident) != nil {
			continue // the log's checksums rule out damage, so a later release has written it
		}
		if g.Spec.Home == "" || s.Home == g.Spec.Home || !s.period().from.Before(g.CreatedAt) {
			all = append(all, s)
		}
	}
	return all
}

// Unfinished returns the groups with a stored incident that can still change.
func Unfinished(state fsm.State) (groups []forestall.GroupID) {
	for g := range state.Groups() {
		if slices.ContainsFunc(load(state, g), func(s stored) bool { return !s.Final }) {
			groups = append(groups, g.Spec.ID)
		}
	}
	return groups
}

// addStored adds the stored incidents, with the actions whose operations are no longer kept.
func (r *record) addStored() {
	for _, s := range r.stored {
		span := s.period()
		if s.Final {
			span.role = final
		}
		r.periods = append(r.periods, span)
		r.causes = append(r.causes, cause{span.from, fromOther + 2, s.incident.GetCause()})
		r.hosts = append(r.hosts, hostFault{span.from, s.Node})
		for _, e := range s.incident.GetEntries() {
			id := forestall.OperationID(e.GetOperation())
			if op, kept := r.State.Operation(id); !kept || op.CreatedAt.After(e.GetAt().AsTime()) {
				r.add(entry{at: e.GetAt().AsTime(), kind: e.GetKind(), severity: e.GetSeverity(), text: e.GetText(), operation: id})
			}
		}
	}
}

// storedIn returns the records of the incident p. There are several only if later trouble has joined them.
func (r *record) storedIn(p period) []stored {
	return slices.DeleteFunc(slices.Clone(r.stored), func(s stored) bool { return !p.covers(s.period().from, 0) })
}

// Changes returns the commands that bring the stored incidents of a group up to date. finished is false if one can still change.
func Changes(in Input) (commands []fsm.Command, finished bool) {
	r, finished := collect(in), true
	for _, p := range merge(r.periods, r.hosts...) {
		before := r.storedIn(p)
		if len(before) > 0 && before[0].Final || in.Now.Sub(cmp.Or(p.to, in.Now)) > keptFor {
			continue
		}
		next := r.toStore(p)
		finished = finished && next.Final
		key := fmt.Sprintf("%s%s/%012d", keyPrefix, in.Group.Spec.ID, p.from.Unix())
		if len(before) > 0 { // it keeps its key if an earlier sign is found
			last := before[0]
			sameEntries := len(last.incident.GetEntries()) == len(next.incident.GetEntries())
			if key = last.record.Key; !next.Final && len(last.Outages) == len(next.Outages) && sameEntries && last.Node == next.Node {
				continue
			}
			for _, joined := range before[1:] {
				commands = append(commands, remove(joined.record))
			}
		} else if all := in.State.SecurityRecords(keyPrefix); len(all) >= maxStored && len(commands) == 0 {
			commands = append(commands, remove(expendable(all)))
		}
		record := in.State.SecurityRecord(key)
		record.Value, _ = json.Marshal(next) // it has only plain fields
		record.Expires, record.Backup = cmp.Or(p.to, in.Now).Add(keptFor+24*time.Hour), true
		commands = append(commands, fsm.PutSecurity{Record: record})
	}
	return commands, finished
}

func (r *record) toStore(p period) stored {
	s := stored{Home: r.Group.Spec.Home, Final: !p.to.IsZero() && r.Now.Sub(p.to) >= FinalAfter, incident: r.summarize(p)}
	s.Outages = slices.DeleteFunc(r.outagesIn(p), func(o served.Outage) bool { return o.Open })
	if len(s.Outages) > maxOutages {
		s.Outages = append(s.Outages[:maxOutages-1], served.Sum(s.Outages[maxOutages-1:]))
	}
	in := s.incident
	s.Node = forestall.NodeID(in.GetNode())
	for _, e := range r.entriesOf(p) {
		if e.GetKind() == "operation" || e.GetKind() == "data-loss" {
			e.Text, e.Detail = fmt.Sprintf("%.*s", maxText, e.GetText()), ""
			in.Entries = append(in.Entries, e)
		}
	}
	if surplus := len(in.GetEntries()) - maxActions; surplus > 0 {
		in.Entries = slices.Delete(in.Entries, maxActions/2, maxActions/2+surplus)
	}
	for _, text := range []*string{&in.Cause, &in.Impact, &in.DataLossDetail} {
		*text = fmt.Sprintf("%.*s", 2*maxText, *text)
	}
	s.Summary, _ = proto.Marshal(in) // its texts are valid UTF-8, like those of every response
	return s
}

func remove(record fsm.SecurityRecord) fsm.Command {
	return fsm.PutSecurity{Record: fsm.SecurityRecord{Key: record.Key, Index: record.Index}}
}

// expendable returns the oldest record of the group that has the most. all is sorted by key.
func expendable(all []fsm.SecurityRecord) fsm.SecurityRecord {
	group := func(i int) string { return all[i].Key[:len(all[i].Key)-12] }
	oldest, most := 0, 0
	for first, i := 0, 0; i < len(all); i++ {
		if group(i) != group(first) {
			first = i
		}
		if i-first >= most {
			oldest, most = first, i-first+1
		}
	}
	return all[oldest]
}
