package agentlink

import (
	"maps"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
)

// againAfter is how long an agent may say nothing of a task before it is asked
// once more: its own queue may have been full. To be asked twice changes nothing
// for an agent that has the task.
const againAfter = 5 * time.Second

// order is a task that was sent on a session.
type order struct {
	at     time.Time // last
	heard  bool      // the agent spoke of it: it will speak again
	wanted time.Time // when the leader asked for it last
	group  forestall.GroupID
}

// Order sends task t to its node and resends it until the agent reports on it. An
// agent that reconnects receives the task again and responds from its journal.
func (a *Hub) Order(s fsm.State, t forestall.Task, now time.Time) {
	a.mu.Lock()
	me := a.sessions[t.Node]
	if me == nil || !me.due(t.ID, now) {
		a.mu.Unlock()
		return
	}
	me.sent[t.ID].group = t.Group
	a.mu.Unlock()
	if g, ok := s.Group(t.Group); ok {
		r, _ := s.Resource(t.Resource)
		t.Spec = SpecJSON(g.Spec.For(r))
	}
	a.send(me, &forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_Task{Task: convert.Task(t)}})
}

// due reports whether a task is to be sent now, and notes that it is; the mutex
// is held.
func (s *session) due(id forestall.TaskID, now time.Time) bool {
	o := s.sent[id]
	if o == nil {
		maps.DeleteFunc(s.sent, func(_ forestall.TaskID, o *order) bool { return now.Sub(o.wanted) > time.Minute }) // over, one way or another
		s.sent[id] = &order{at: now, wanted: now}
		return true
	}
	o.wanted = now
	if o.heard || now.Sub(o.at) < againAfter {
		return false
	}
	o.at = now
	return true
}

// heard notes that the agent spoke of a task, and returns the task's group.
func (a *Hub) heard(s *session, id forestall.TaskID) (group forestall.GroupID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if o := s.sent[id]; o != nil {
		o.heard, group = true, o.group
	}
	return group
}
