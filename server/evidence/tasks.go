package evidence

import (
	"fmt"

	"github.com/forestall/forestall"
)

// Waits keeps what an operation waits for, so that people can be told; an empty
// why forgets it.
func (s *Store) Waits(id forestall.OperationID, why string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if why == "" {
		delete(s.waiting, id)
		return
	}
	s.waiting[id] = why
}

// Waiting is what an operation waits for, as Waits was told last.
func (s *Store) Waiting(id forestall.OperationID) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.waiting[id]
}

// Expect names the node that a task was sent to: nobody else may answer for it.
func (s *Store) Expect(id forestall.TaskID, n forestall.NodeID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.remember(id)
	s.expected[id] = n
}

// TaskResult takes a node's word about a task. A final word is not taken back.
func (s *Store) TaskResult(n forestall.NodeID, res forestall.TaskResult) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old, known := s.tasks[res.ID]
	want, asked := s.expected[res.ID]
	if !asked { // by this leader: it will ask, and the agent answers from its journal
		return
	}
	if want != n {
		nn := s.node(n)
		s.metrics.refused.WithLabelValues("owner").Inc()
		nn.refusal = Refusal{Node: n, Reason: fmt.Sprintf("result of task %s, which is another node's", res.ID), At: nn.reported, Count: nn.refusal.Count + 1}
		return
	}
	if known && old.result.Done {
		return
	}
	s.remember(res.ID)
	s.tasks[res.ID] = task{n, res}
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

// Task is the newest word about a task.
func (s *Store) Task(id forestall.TaskID) (forestall.TaskResult, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t, ok := s.tasks[id]
	return t.result, ok
}
