package redis

import (
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/procset"
)

func TestHungStorageIsDistinguishedFromSlowCommand(t *testing.T) {
	for name, tt := range map[string]struct {
		sample func(second int) procset.Proc
		hungAt int // 0: never
	}{
		"hung disk":    {func(int) procset.Proc { return procset.Proc{PID: 7, State: 'D', CPU: 50} }, 15},
		"slow command": {func(s int) procset.Proc { return procset.Proc{PID: 7, State: 'R', CPU: uint64(100 * s)} }, 0},
		"slow save":    {func(s int) procset.Proc { return procset.Proc{PID: 7, State: 'D', CPU: uint64(5 * s)} }, 0},
		"short stalls": {func(s int) procset.Proc { return procset.Proc{PID: 7, State: "DDDDDDDDDS"[s%10]} }, 0},
		"restarted":    {func(s int) procset.Proc { return procset.Proc{PID: 7 + min(s/10, 1), State: 'D'} }, 25},
	} {
		var s stall
		hungAt := 0
		for second := 0; second < 60 && hungAt == 0; second++ {
			now := time.Unix(int64(second), 0)
			if s = s.next(tt.sample(second), now); s.hung(now) {
				hungAt = second
			}
		}
		if hungAt != tt.hungAt {
			t.Errorf("%s: hung after %d s, want %d", name, hungAt, tt.hungAt)
		}
	}
}
