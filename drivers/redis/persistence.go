package redis

import (
	"cmp"
	"context"
	"os"

	"github.com/forestall/forestall/drivers"
)

// A starting server loads either its append-only file or its snapshot, as appendonly selects, and later
// overwrites the other. That choice must follow from how the server last ran, not from the spec.

// noteStaleLog records where the append-only file ends if the running server no longer writes to it. An
// operator may have turned it off. The next reload repeats a failed attempt.
func noteStaleLog(ctx context.Context, ref drivers.Ref, p resourceDir, r *record) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	c, err := connectLocal(ctx, ref, p)
	if err != nil {
		return
	}
	defer c.Close()
	value, _, _ := configGet(ctx, c, "appendonly")
	if value == "" || value == "yes" && r.StaleLog == nil {
		return
	}
	end := readAppendLog(p, *r, false).end
	_ = r.change(p, func(r *record) {
		if value == "no" {
			r.StaleLog = &end
		} else if r.resumedLog(end) {
			r.StaleLog = nil
		}
	})
}

// resumedLog reports whether the append-only file has been written since it was last turned off.
func (r *record) resumedLog(end string) bool {
	return r.StaleLog != nil && end != "" && end != *r.StaleLog
}

// loadingNewest returns ref with the value of appendonly that loads the newest data of the stopped
// server. The next reload applies the spec's value, which converts the data.
func loadingNewest(ref drivers.Ref, p resourceDir, r record) drivers.Ref {
	conf, _ := os.ReadFile(p.conf()) // missing before the first start
	last, log := yesOrNo(cmp.Or(directives(string(conf))["appendonly"], appendOnly(ref))), readAppendLog(p, r, false)
	value := "no"
	switch {
	case r.resumedLog(log.end), r.StaleLog == nil && last == "yes":
		value = "yes"
	case appendOnly(ref) == "yes" && !savedAfter(p.snapshot(r), log):
		value = "yes"
	}
	if value != appendOnly(ref) {
		spec := *ref.Spec.Redis
		spec.Settings = settings(ref)
		spec.Settings["appendonly"] = value
		ref.Spec.Redis = &spec
	}
	return ref
}

// savedAfter reports whether a snapshot exists, and is not older than the last write to log.
func savedAfter(snapshot string, log appendLog) bool {
	saved, err := os.Stat(snapshot)
	if err != nil || len(log.files) == 0 {
		return err == nil
	}
	written, err := os.Stat(log.files[len(log.files)-1])
	return err != nil || !saved.ModTime().Before(written.ModTime())
}
