package watch

import (
	"context"
	"io/fs"
	"path/filepath"
	"strings"
	"time"
)

// measureData keeps the size of a primary database's files up to date until ctx ends. It spends at
// most a thousandth of its time on that.
func (w *Watcher) measureData(ctx context.Context) {
	for pause := time.Second; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		began, size := time.Now(), int64(0)
		if as := w.assigned(); as.Resource.IsActive() && as.Spec.Capabilities().HoldsData {
			dir, log := w.cfg.Layout(w.cfg.Dir.Resource(w.id), as.Spec)
			size = dataSize(ctx, dir, log)
		}
		w.dataSize.Store(size)
		pause = min(max(10*time.Second, 1000*time.Since(began)), time.Hour)
	}
}

// dataSize returns the size of the files below dir, without logs. It is 0 if there are none.
func dataSize(ctx context.Context, dir, log string) (size int64) {
	if dir == "" {
		return 0
	}
	_ = filepath.WalkDir(dir+"/", func(path string, d fs.DirEntry, err error) error { // errors are ignored, because files may vanish during the walk
		switch {
		case err != nil:
		case d.IsDir() && path != dir+"/" && (d.Name() == "log" || path == filepath.Dir(log)):
			return fs.SkipDir
		case d.Type().IsRegular() && (log == "" || !strings.HasPrefix(path, log)):
			if info, err := d.Info(); err == nil {
				size += info.Size()
			}
		}
		return ctx.Err()
	})
	return size
}
