package evidence

import (
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// SetWaiting records, for display, why an operation is waiting. An empty why clears it.
func (s *Store) SetWaiting(id forestall.OperationID, why string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if why == "" {
		delete(s.waiting, id)
		return
	}
	s.waiting[id] = why
}

// SetChecks records the current results of an operation's canary analysis. nil deletes them.
func (s *Store) SetChecks(id forestall.OperationID, checks []forestall.CanaryCheck) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.checks[id] = checks; checks == nil {
		delete(s.checks, id)
	}
}

// Checks returns what SetChecks has recorded. It must not be changed.
func (s *Store) Checks(id forestall.OperationID) []forestall.CanaryCheck {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.checks[id]
}

// Waiting returns the reason last recorded by SetWaiting.
func (s *Store) Waiting(id forestall.OperationID) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.waiting[id]
}

// Expect records the node that a task was sent to. Results from other nodes are
// rejected.
func (s *Store) Expect(id forestall.TaskID, n forestall.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.remember(id)
	s.expected[id] = n
}

// TaskResult stores a node's result for a task. A final result is never overwritten.
func (s *Store) TaskResult(n forestall.NodeID, res forestall.TaskResult) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old, known := s.tasks[res.ID]
	want, asked := s.expected[res.ID]
	if !asked { // this leader has not sent the task yet; the agent will then replay the result from its journal
		return
	}
	if want != n {
		nn := s.node(n)
		s.metrics.refused.WithLabelValues("owner").Inc()
		nn.refusal = Refusal{Node: n, Reason: fmt.Sprintf("result for task %s, which was sent to another node", res.ID), At: nn.reported, Count: nn.refusal.Count + 1}
		return
	}
	if known && old.result.Done {
		return
	}
	s.remember(res.ID)
	if res != old.result {
		s.tasks[res.ID] = task{node: n, result: res, progressed: s.ticked}
	}
}

// Progressed returns when a task last reported something new, or the zero time.
func (s *Store) Progressed(id forestall.TaskID) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.tasks[id].progressed
}

func (s *Store) remember(id forestall.TaskID) {
	_, t := s.tasks[id]
	_, e := s.expected[id]
	if t || e {
		return
	}
	if len(s.taskOrder) >= MaxTasks {
		delete(s.tasks, s.taskOrder[0])
		delete(s.expected, s.taskOrder[0])
		s.taskOrder = s.taskOrder[1:]
	}
	s.taskOrder = append(s.taskOrder, id)
}

// Task returns a task's latest result.
func (s *Store) Task(id forestall.TaskID) (forestall.TaskResult, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t, ok := s.tasks[id]
	return t.result, ok
}
