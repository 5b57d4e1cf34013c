package owned

import (
	"context"
	"errors"
	"testing"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/host/procset"
)

func TestErrLoadingRequiresRisingCPUTimeOfSameProcess(t *testing.T) {
	for name, c := range map[string]struct {
		samples []procset.Proc
		want    bool
	}{
		"no process":      {nil, false},
		"stalled":         {[]procset.Proc{{PID: 7, CPU: 40}, {PID: 7, CPU: 40}}, false},
		"working":         {[]procset.Proc{{PID: 7, CPU: 40}, {PID: 7, CPU: 41}}, true},
		"another process": {[]procset.Proc{{PID: 7, CPU: 40}, {PID: 8, CPU: 90}}, false},
	} {
		var l Loading
		for _, q := range c.samples {
			l.Note(q)
		}
		if err := l.Wrap(context.DeadlineExceeded); errors.Is(err, drivers.ErrLoading) != c.want || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
