package main

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// auditLog is the only measure that is meant to grow, until audit_retention.
const auditLog = "audit log MB"

// reading is one measure of resource use.
type reading struct {
	name  string
	value float64
}

func (r reading) String() string { return fmt.Sprintf("%s %.1f;", r.name, r.value) }

// readUsage returns the highest use of any server, and the total of all agents. Heaps are
// measured after a garbage collection. n numbers the heap profiles.
func (f *fleet) readUsage(ctx context.Context, n int) ([]reading, error) {
	var memory, heap, goroutines, descriptors, disk, audit float64
	for server := range f.metricsOf {
		profile, err := f.get(ctx, server, "/debug/pprof/heap?gc=1")
		if err == nil {
			err = f.saveProfile(fmt.Sprintf("heap-%s-%d", server, n), profile)
		}
		if err != nil {
			return nil, err
		}
		m, err := f.scrape(ctx, server)
		if err != nil {
			return nil, err
		}
		// Unlike the RSS, this excludes mapped files, whose residency is up to the kernel.
		memory = max(memory, (m.sum("go_memstats_sys_bytes")-m.sum("go_memstats_heap_released_bytes"))/1e6)
		heap = max(heap, m.sum("go_memstats_heap_alloc_bytes")/1e6)
		goroutines, descriptors = max(goroutines, m.sum("go_goroutines")), max(descriptors, m.sum("process_open_fds"))
		log := megabytes(filepath.Join(f.serverDir, server, "audit"))
		disk, audit = max(disk, megabytes(filepath.Join(f.serverDir, server))-log), max(audit, log)
	}
	var agents Usage
	for i, worker := range f.workers {
		err := worker.Call("Worker.AddUsage", agents, &agents)
		if err == nil {
			err = f.saveProfile(fmt.Sprintf("heap-worker%d-%d", i, n), agents.Profile)
		}
		if err != nil {
			return nil, err
		}
	}
	return []reading{
		{"server memory MB", memory},
		{"server heap MB", heap},
		{"server goroutines", goroutines},
		{"server descriptors", descriptors},
		{"server disk MB", disk},
		{auditLog, audit},
		{"agent heap MB", float64(agents.Heap) / 1e6},
		{"agent goroutines", float64(agents.Goroutines)},
		{"agent descriptors", float64(agents.Descriptors)},
		{"agent disk MB", megabytes(f.agentsDir)},
	}, nil
}

// saveProfile writes a pprof profile to the -profiles directory, if that flag is set.
func (f *fleet) saveProfile(name string, profile []byte) error {
	if f.profiles == "" {
		return nil
	}
	return os.WriteFile(filepath.Join(f.profiles, name+".pprof"), profile, 0o600)
}

// megabytes returns the size of the files below dir. Files may disappear meanwhile.
func megabytes(dir string) (total float64) {
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() {
			total += float64(info.Size()) / 1e6
		}
		return nil
	})
	return total
}
