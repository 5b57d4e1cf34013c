package act

import (
	"errors"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
)

// Queue orders the tasks of one resource. It uses no clock or I/O, so the
// simulator shares it with Runner. The zero value is an empty queue.
type Queue struct {
	Running *forestall.Task // set by Start; the caller clears it when the task ends
	Waiting []forestall.Task
}

// Has reports whether the task is running or waiting.
func (q *Queue) Has(id forestall.TaskID) bool {
	return q.contains(func(t forestall.Task) bool { return t.ID == id })
}

// Busy reports whether a task that may change the resource is running or waiting.
func (q *Queue) Busy() bool { return q.contains(changesResource) }

func (q *Queue) contains(f func(forestall.Task) bool) bool {
	return q.Running != nil && f(*q.Running) || slices.ContainsFunc(q.Waiting, f)
}

// Add queues t and reports whether the caller must cancel the running task. A
// fence goes to the front. A task never cancels one of a later epoch.
func (q *Queue) Add(t forestall.Task) (cancel bool) {
	if t.Verb == forestall.VerbStopRemedy {
		q.Waiting = slices.DeleteFunc(q.Waiting, func(w forestall.Task) bool { return w.Verb == forestall.VerbRemedy })
	}
	if t.Verb == forestall.VerbFence {
		q.Waiting = slices.Insert(q.Waiting, 0, t)
	} else {
		q.Waiting = append(q.Waiting, t)
	}
	return q.Running != nil && q.Running.Epoch <= t.Epoch && YieldsTo(q.Running.Verb, t.Verb)
}

// Start makes the first waiting task the running one. It returns false if a task
// is already running or none is waiting.
func (q *Queue) Start() bool {
	if q.Running != nil || len(q.Waiting) == 0 {
		return false
	}
	t := q.Waiting[0]
	q.Running, q.Waiting = &t, q.Waiting[1:]
	return true
}

// YieldsTo reports whether a running task is cancelled in favour of the next one. A
// fence cancels everything but a fence. A failover, restart, removal or new attempt does not wait for a
// provision, which may hang on a lost source. Background tasks yield to any other
// kind of task, except a change of the synchronous standby set.
func YieldsTo(running, next forestall.TaskVerb) bool {
	switch {
	case running == forestall.VerbRemedy:
		return next == forestall.VerbStopRemedy
	case running == forestall.VerbStageRestore:
		return next != forestall.VerbCheckRestore
	case next == forestall.VerbFence:
		return running != forestall.VerbFence
	case running == forestall.VerbMigrate:
		return next == forestall.VerbSettle
	case running == forestall.VerbProvision:
		return next == forestall.VerbActivate || next == forestall.VerbRestart || next == forestall.VerbWithhold || next == forestall.VerbDeprovision || next == running
	}
	return slices.Contains([]forestall.TaskVerb{verbReload, forestall.VerbDrill, forestall.VerbPrepare, forestall.VerbSynchronize, forestall.VerbWithhold, forestall.VerbAsk}, running) &&
		next != running && next != forestall.VerbSynchronize
}

// changesResource reports whether t may start or stop its resource.
func changesResource(t forestall.Task) bool {
	return t.Verb != forestall.VerbAsk && t.Verb != verbReload && !isRemedy(t) && !preparesRestore(t)
}

// TaskEffect summarizes the effect of tasks on a resource since the agent started.
type TaskEffect struct {
	Ended int  // number of tasks that have ended
	Busy  bool // a task is running or waiting
	Down  bool // a task stopped or released the resource, and none has started it since
}

// After returns s after task t has ended, successfully if ok.
func (s TaskEffect) After(t forestall.Task, ok bool) TaskEffect {
	if changesResource(t) {
		s.Ended++
	}
	switch t.Verb {
	case forestall.VerbFence, forestall.VerbDeprovision, forestall.VerbRelease:
		s.Down = s.Down || ok
	case forestall.VerbProvision, forestall.VerbActivate, forestall.VerbBreakGlass, forestall.VerbRestart:
		s.Down = false
	}
	return s
}

// Result converts the return values of a driver method that was not interrupted.
func Result(got drivers.Result, err error) forestall.TaskResult {
	if err != nil {
		failed := forestall.TaskResult{Message: err.Error(), Address: got.Address, Empty: got.Empty, Refused: errors.Is(err, forestall.ErrRefused)}
		failed.Cause, failed.Remedy = drivers.CauseOf(err)
		if errors.Is(err, drivers.ErrOutdated) { // no other failure has a position
			failed.Position = got.Position
		}
		return failed
	}
	return forestall.TaskResult{
		OK: true, Message: got.Message, Warning: got.Warning, Paused: forestall.Duration(got.Paused),
		Address: got.Address, Empty: got.Empty, Position: got.Position, Presence: got.Presence, Progress: 100,
	}
}
