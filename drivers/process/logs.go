package process

import (
	"context"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/logfile"
	"github.com/forestall/forestall/drivers/owned"
)

var _ drivers.LogReader = (*Driver)(nil)

// LogStreams implements drivers.LogReader. Standard error is last, because it usually explains a crash.
func (*Driver) LogStreams(_ context.Context, ref drivers.Ref, _ func(string) error) (all []drivers.LogStream, err error) {
	p := owned.PlaceOf(ref.Dir)
	if spec := ref.Spec.Process; spec.Log != "" {
		file := logfile.Source{Permit: logfile.Below(p, "data", nil)}
		_, file.Path = drivers.Layout(p.String(), ref.Spec)
		if spec.Image == "" { // only root can reach a container's files
			file.As, err = accountOf(spec.OSUser)
		}
		if err == nil {
			all = append(all, file.Stream("file"))
		}
	}
	return append(all, logfile.Captured(p, "stdout"), logfile.Captured(p, "stderr")), err
}
