package operation

import "github.com/forestall/forestall"

// resumePaused continues a VM that an I/O error has paused. The planner repeats the operation
// with back-off until the storage works again.
func (r run) resumePaused() Step {
	res, pending, bad := r.on(r.src.Node, forestall.VerbResume, settleLimit)
	switch {
	case pending != nil:
		return *pending
	case bad != "":
		return r.fail("%s", bad)
	}
	return r.restarted(res)
}
