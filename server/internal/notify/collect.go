package notify

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/notice"
	"github.com/forestall/forestall/server/internal/receiver"
	"github.com/forestall/forestall/server/internal/served"
)

const (
	// perPass limits the notices and the alerts of one pass, and thus the size of a log entry.
	perPass = 128
	// keptNotices is the number of notices that stay listed after their delivery.
	keptNotices = 200
	// maxEntries and maxPages limit what waits for a receiver that is down. They apply to notices and
	// to other messages separately, so that a flood of alerts displaces no notice.
	maxEntries = 2 * fsm.MaxAlerts
	maxPages   = 1000
	// confirmWithin is how long the notice of a power-off waits for the fence device.
	confirmWithin = time.Minute
	// closeAfter is how long the incident of a critical notice stays open.
	closeAfter = time.Hour
)

// taskInbox holds the notices of agents' own restarts until they are queued.
type taskInbox struct {
	mu      sync.Mutex
	notices []notice.Notice
}

// NoteTask is called with each task result that an agent reports. It does not block.
func (s *Service) NoteTask(node forestall.NodeID, result forestall.TaskResult) {
	n, ok := notice.OfLocalRestart(s.Raft.State(), node, result)
	if !ok {
		n, ok = notice.OfLocalRestart(s.CrossSite(), node, result)
	}
	if !ok {
		return
	}
	if now := time.Now().UTC(); n.At.After(now) { // it is by the agent's clock
		n.At = now
	}
	s.tasks.mu.Lock()
	defer s.tasks.mu.Unlock()
	if len(s.tasks.notices) < maxEntries {
		s.tasks.notices = append(s.tasks.notices, n)
	}
}

// unqueued forgets the notices that q has or will never have, and returns the others.
func (in *taskInbox) unqueued(q queue) []notice.Notice {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.notices = slices.DeleteFunc(in.notices, func(n notice.Notice) bool { return !q.lacks(n.ID, n.At) })
	return slices.Clone(in.notices)
}

// lacks reports whether an action that ended at the given time still needs its notice.
func (q queue) lacks(id string, at time.Time) bool { return !q.notices[id] && at.After(q.Floor) }

// collector queues notices and alerts during one leadership.
type collector struct {
	*Service
	since time.Time
	marks [2]fsm.Mark // the states of the two logs whose operations are all queued, or waiting
	// waiting has the groups of each log with a notice that waits for the routers' counts.
	waiting [2][]forestall.GroupID
}

// change is the request that one pass builds.
type change struct {
	state    fsm.State
	now      time.Time
	head     head
	commands []fsm.Command
	waiting  [2][]forestall.GroupID
}

// appendPage queues entries.
func (c *change) appendPage(entries []entry) {
	for part := range slices.Chunk(entries, perPass) {
		for i := range part {
			c.head.Last++
			part[i].Number = c.head.Last
		}
		c.commands = append(c.commands, put(c.state, pageKey(part[0].Number), pageRecord{c.now, part}))
	}
}

// pass commits in one request all that has changed.
func (c *collector) pass(ctx context.Context) error {
	if err := c.writing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer c.writing.Release(1)
	state := c.Raft.State()
	q := c.queue.of(state)
	ch := &change{state: state, now: time.Now().UTC(), head: q.head}
	if q.revision == 0 || q.Floor.After(ch.now) { // the queue is new, or the clock was set back
		ch.head.Floor = ch.now
		q.Floor = ch.now
	}
	receivers := receiverNames(state)
	ch.startReceivers(receivers)
	if len(receivers) > 0 {
		ch.queueAlerts()
	}
	logs := [2]fsm.State{state, c.CrossSite()}
	complete := c.queueNotices(ch, q, logs)
	ch.closeIncidents(q)
	if complete {
		ch.prune(q, receivers)
	}
	if len(ch.commands) > 0 || ch.head != q.head || q.Floor.Equal(ch.now) {
		if err := c.Raft.Commit(ctx, fsm.ActorLeader, append(ch.commands, put(state, headKey, ch.head))...); err != nil {
			return err
		}
	}
	if complete {
		c.marks, c.waiting = [2]fsm.Mark{logs[0].Mark(), logs[1].Mark()}, ch.waiting
	}
	return nil
}

// startReceivers lets the new receivers begin with the alerts that are firing, and deletes the progress of removed ones.
func (c *change) startReceivers(names []string) {
	for _, r := range c.state.SecurityRecords(progressPrefix) {
		if !slices.Contains(names, strings.TrimPrefix(r.Key, progressPrefix)) {
			c.commands = append(c.commands, put(c.state, r.Key, nil))
		}
	}
	added := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return progressOf(c.state, name).Started })
	if len(added) > 0 && len(added) == len(names) { // alerts are not queued while there is no receiver
		c.head.Alerts = c.state.Index()
	}
	for _, name := range added {
		p := progressOf(c.state, name)
		p.Started, p.Cursor = true, c.head.Last
		c.commands = append(c.commands, put(c.state, progressPrefix+name, p))
		var firing []entry
		for _, a := range c.state.Alerts() {
			if a.Ended.IsZero() && a.Index <= c.head.Alerts {
				firing = append(firing, entry{Only: name, Message: receiver.Message{Alert: &a}})
			}
		}
		c.appendPage(firing)
	}
}

func (c *change) queueAlerts() {
	changed := slices.DeleteFunc(c.state.Alerts(), func(a forestall.Alert) bool { return a.Index <= c.head.Alerts })
	slices.SortStableFunc(changed, func(a, b forestall.Alert) int { return cmp.Compare(a.Index, b.Index) })
	var entries []entry
	for _, a := range changed {
		if len(entries) >= perPass && a.Index != c.head.Alerts {
			break
		}
		entries, c.head.Alerts = append(entries, entry{Message: receiver.Message{Alert: &a}}), a.Index
	}
	c.appendPage(entries)
}

// queueNotices queues the notices that q lacks. It returns false if it has left some for the next pass.
func (c *collector) queueNotices(ch *change, q queue, logs [2]fsm.State) (complete bool) {
	var notices []notice.Notice
	complete = true
	hasRoom := func() bool {
		complete = complete && len(notices) < perPass
		return complete
	}
	add := func(n notice.Notice) {
		if q.lacks(n.ID, n.At) && !slices.ContainsFunc(notices, func(other notice.Notice) bool { return other.ID == n.ID }) {
			notices = append(notices, n)
		}
	}
	for i, s := range logs {
		changes, known := s.ChangedSince(c.marks[i])
		if !known {
			changes.Groups = s.GroupIDs()
		}
		counts := c.Counts
		if i > 0 { // the routers of other datacenters do not report to this leader
			counts = func(forestall.GroupID, time.Time, time.Time) (_ served.Outage, counted bool) {
				return served.Outage{}, false
			}
		}
		for _, g := range slices.Concat(changes.Groups, c.waiting[i]) {
			for _, op := range s.OperationsOf(g) {
				if !q.lacks(string(op.ID), op.EndedAt) || !notice.Wanted(s, op) || !hasRoom() {
					continue
				}
				if n := notice.OfOperation(s, op); n.AddDowntime(op, counts, ch.now) {
					add(n)
				} else if !slices.Contains(ch.waiting[i], g) {
					ch.waiting[i] = append(ch.waiting[i], g)
				}
			}
		}
		for _, record := range s.SecurityRecords(notice.RecordPrefix) {
			n, ready := c.recorded(record, ch.now)
			if !ready || !hasRoom() {
				continue
			}
			if add(n); i == 0 {
				ch.commands = append(ch.commands, put(s, record.Key, nil))
			}
		}
	}
	for _, n := range c.tasks.unqueued(q) {
		if hasRoom() {
			add(n)
		}
	}
	slices.SortStableFunc(notices, func(a, b notice.Notice) int { return a.At.Compare(b.At) })
	var entries []entry
	for _, n := range notices {
		n.Reason, n.Error = forestall.HideOutput(n.Reason), forestall.HideOutput(n.Error)
		entries = append(entries, entry{Message: receiver.Message{Notice: &n}})
	}
	ch.appendPage(entries)
	return complete
}

// recorded returns the notice in a record. That of a power-off is not ready until its result is known.
func (c *collector) recorded(record fsm.SecurityRecord, now time.Time) (n notice.Notice, ready bool) {
	n, ready = notice.OfRecord(record)
	if !ready || n.Action != notice.PowerOff {
		return n, ready
	}
	off := c.PoweredOff(forestall.NodeID(n.From))
	ready = off || min(now.Sub(n.At).Abs(), now.Sub(c.since)) >= confirmWithin
	if n = notice.PowerOffResult(n, off); now.Sub(n.At) > time.Second { // later notices may have been pruned meanwhile
		n.At = now
	}
	return n, ready
}

// closeIncidents queues the resolution of each critical notice that is old enough.
func (c *change) closeIncidents(q queue) {
	var entries []entry
	for _, p := range q.pages {
		if p.last() <= c.head.Closed || !p.opensIncident() {
			continue
		}
		if c.now.Sub(p.queuedAt).Abs() < closeAfter || len(entries) >= perPass {
			break
		}
		entries, c.head.Closed = append(entries, p.closings()...), p.last()
	}
	c.appendPage(entries)
}

func (p page) opensIncident() bool { return len(p.closings()) > 0 }

func (p page) closings() (entries []entry) {
	for _, e := range p.entries {
		if e.Notice != nil && receiver.OpensIncident(*e.Notice) {
			entries = append(entries, entry{Message: receiver.Message{Closes: e.Notice.ID, Opened: e.Notice.At}})
		}
	}
	return entries
}

// prune deletes the pages that are no longer needed, and the oldest ones beyond the limits.
func (c *change) prune(q queue, receivers []string) {
	delivered := q.Last
	for _, name := range receivers {
		if p := progressOf(c.state, name); p.Started {
			delivered = min(delivered, p.Cursor)
		}
	}
	type count struct{ entries, pages int }
	var notices, others count
	for _, p := range slices.Backward(q.pages) {
		newer := &others
		if p.holdsNotices() {
			newer = &notices
		}
		unclosed := p.last() > c.head.Closed && p.opensIncident()
		recent := c.now.Sub(p.queuedAt).Abs() < notice.WaitsAtMost // its deletion would raise Floor above a waiting notice
		needed := p.last() > delivered || unclosed || p.holdsNotices() && (newer.entries < keptNotices || recent)
		if needed && newer.entries < maxEntries && newer.pages < maxPages {
			newer.entries, newer.pages = newer.entries+len(p.entries), newer.pages+1
			continue
		}
		if len(c.commands) >= perPass {
			return
		}
		if c.commands = append(c.commands, put(c.state, p.key, nil)); unclosed {
			c.appendPage(p.closings())
		}
		for _, e := range p.entries {
			if e.Notice != nil && e.Notice.At.After(c.head.Floor) {
				c.head.Floor = e.Notice.At
			}
		}
	}
}
