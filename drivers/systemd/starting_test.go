package systemd

import "testing"

func TestOnlyRequestedRestartGetsStartTime(t *testing.T) {
	d := new(Driver)
	for _, step := range []struct {
		name, state   string
		run           uint64
		job, restarts uint32
		ready, want   bool
	}{
		{"serves", "active", 1, 0, 0, true, false},
		{"hangs", "active", 1, 0, 0, false, false},
		{"is restarted", "activating", 2, 7, 0, false, true},
		{"does not listen yet", "active", 2, 0, 0, false, true},
		{"serves again", "active", 2, 0, 0, true, false},
		{"hangs again", "active", 2, 0, 0, false, false},
		{"has crashed", "active", 3, 0, 1, false, false},
	} {
		u := unit{"ActiveState": step.state, "Result": "success", "InactiveExitTimestampMonotonic": step.run, "Job": []any{step.job}, "NRestarts": step.restarts}
		if d.starting("a", u, step.ready) != step.want {
			t.Errorf("a unit that %s: starting is %t", step.name, !step.want)
		}
	}
}
