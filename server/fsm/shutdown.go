package fsm

import "github.com/forestall/forestall/api/forestall"

// ClassShutdown is the class of the decisions behind those moves.
const ClassShutdown = "host-shutdown"

// HandsOver reports whether the planner started o because a host is shutting down.
func (s State) HandsOver(o forestall.Operation) bool {
	d, _ := s.Decision(o.Decision)
	return s.Has(ShutdownHandOver) && o.RequestedBy == ActorPlanner && d.Class == ClassShutdown
}
