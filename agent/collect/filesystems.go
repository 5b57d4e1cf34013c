//go:build linux

package collect

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/mounts"
)

const (
	// leastShare is the usage from which a file system's space or inodes are sampled. Most hosts have
	// several that stay empty, and each series costs memory and CPU time.
	leastShare = 0.01
	// maxMountSeries leaves room for the host's other series among those that have a history.
	maxMountSeries = 40
)

// fileSystems measures the writable local file systems other than that of the agent's directory.
type fileSystems struct {
	all     []*fileSystem
	version int // of the mount table
	closes  *mounts.Closes
	ranked  []*mountSeries
}

type fileSystem struct {
	device, point string
	gauge         mounts.Gauge
	id            unix.Fsid
	err           error
	series        [2]mountSeries // space and inodes
	watched       atomic.Bool    // it was added to closes
	unwatchable   atomic.Bool    // that has failed
	exitedWriter  bool           // a writer had exited before it could be attributed to a resource
}

type mountSeries struct {
	Sample  // named as a series of the host
	fs      *fileSystem
	lowest  float64 // share of the limit
	grew    time.Time
	sampled bool
	index   int // in the host's batch, if it is sampled
}

// urgency ranks the series if there are too many. Growth outweighs size, and a sampled series keeps
// its place against a similar one.
func (m *mountSeries) urgency() float64 {
	share := m.Value / m.Limit
	urgency := share + 20*(share-m.lowest)
	if m.sampled {
		urgency += 0.05
	}
	return urgency
}

// repeats reports whether a database's series of a further volume, such as disk.log_used, measures the
// same as m.
func (m *mountSeries) repeats(s Sample) bool {
	const tolerance = 0.02 // they are read at different moments
	return strings.HasPrefix(s.Series, "disk.") && strings.HasSuffix(s.Series, "_used") && s.Unit == m.Unit &&
		max(math.Abs(s.Limit-m.Limit), math.Abs(s.Value-m.Value)) <= tolerance*m.Limit
}

func (f *fileSystems) newFileSystem(m mounts.Mount) *fileSystem {
	fs := &fileSystem{device: strings.Clone(m.Device), point: strings.Clone(m.Point)}
	fs.gauge.Measure = func() (mounts.Space, error) {
		if !fs.watched.Swap(true) && !f.closes.Watch(fs.point) {
			fs.unwatchable.Store(true)
		}
		return mounts.Measure(fs.point)
	}
	for i, s := range [2]Sample{{Series: "host.disk.used", Unit: "bytes"}, {Series: "host.inodes.used", Unit: "count"}} {
		s.Series, s.Role = mounts.SeriesName(s.Series, fs.point), RoleUsage
		fs.series[i] = mountSeries{Sample: s, fs: fs, lowest: 1}
	}
	return fs
}

// update follows a change of the mount table. A file system keeps its name while it is mounted there.
func (f *fileSystems) update(v *volumes, agentDir string) {
	if f.version == v.version {
		return
	}
	writable, listed := v.table.Writable(), map[string]bool{v.deviceNumber(agentDir): true}
	f.version, f.all = v.version, slices.DeleteFunc(f.all, func(fs *fileSystem) bool {
		return listed[fs.device] || !slices.ContainsFunc(writable, func(m mounts.Mount) bool { return m.Device == fs.device && m.Point == fs.point })
	})
	for _, fs := range f.all {
		listed[fs.device] = true
		fs.watched.Store(false) // it may have been unmounted in between
	}
	for _, m := range writable {
		if !listed[m.Device] {
			f.all, listed[m.Device] = append(f.all, f.newFileSystem(m)), true
		}
	}
}

// sample adds the host's series.
func (f *fileSystems) sample(now time.Time, s *sink) {
	f.ranked = f.ranked[:0]
	for _, fs := range f.all {
		space, err := fs.gauge.Read(now)
		fs.id, fs.err = space.ID, err
		for i, amount := range [2]mounts.Amount{space.Bytes, space.Inodes} {
			m := &fs.series[i]
			if amount.Used > m.Value {
				m.grew = now
			}
			if m.Value, m.Limit = amount.Used, amount.Limit; m.Limit <= 0 {
				m.sampled = false
				continue
			}
			if m.lowest = min(m.lowest, m.Value/m.Limit); m.sampled || m.Value >= leastShare*m.Limit {
				f.ranked = append(f.ranked, m)
			}
		}
	}
	if len(f.ranked) > maxMountSeries {
		slices.SortFunc(f.ranked, func(a, b *mountSeries) int { return cmp.Compare(b.urgency(), a.urgency()) })
	}
	for i, m := range f.ranked {
		if m.sampled = i < maxMountSeries; m.sampled {
			m.index = len(s.samples)
			s.put(m.Sample)
		}
	}
}

// sampleFor adds the series of the file systems that a resource writes to. If the resource already has
// a series for one, it marks the sample in host instead. dataDevice holds the resource's directory.
func (f *fileSystems) sampleFor(t *Target, dataDevice string, w *writes, host []Sample, s *sink) {
	own := s.samples
	for _, m := range f.ranked {
		switch data := m.fs.device == dataDevice; {
		case !m.sampled || !data && !w.to[m.fs]:
		case data && (!t.hasQuota() || m.Unit != "bytes"), slices.ContainsFunc(own, m.repeats):
			host[m.index].Duplicate = true
		default:
			v := m.Sample
			v.Series = strings.TrimPrefix(v.Series, "host.")
			s.put(v)
		}
	}
}

// describe lists the file systems that have no samples.
func (f *fileSystems) describe(list *coverage) {
	const named = 20 // the list is sent to the leader
	var count int
	for _, fs := range f.all {
		switch m := &fs.series[0]; {
		case fs.err != nil:
			list.note(m.Series, forestall.NotWatched, fs.err.Error())
		case !m.sampled && m.Limit > 0:
			if count++; count <= named {
				list.limit(m.Sample, "forecast once it grows")
			}
		}
	}
	if count > named {
		list.note("host.filesystems", forestall.Watched, fmt.Sprintf("%d more, which are forecast once they grow", count-named))
	}
}
