//go:build linux

package collect

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/culprit"
	"github.com/forestall/forestall/internal/host/consumers"
)

// CulpritSource returns the source of the consumers of a series, or nil if there is none. id is empty
// for the host. targets are those of the last sample. The source may run concurrently with the Collector.
func (c *Collector) CulpritSource(targets []Target, id forestall.ResourceID, series string) culprit.Source {
	host := consumers.Host{Proc: c.cfg.Proc, Mounts: c.host.faults.volumes.table, PIDs: map[int]string{}, Dirs: map[string]string{}}
	t := &Target{Dir: c.cfg.Dir}
	for i := range targets {
		other := &targets[i]
		host.Dirs[other.Dir], host.Dirs[other.Log] = string(other.Resource), string(other.Resource)
		for _, pid := range other.PIDs {
			host.PIDs[pid] = string(other.Resource)
		}
		if other.Resource == id {
			t = other
		}
	}
	if t.Resource != id {
		return nil
	}
	series = strings.TrimPrefix(series, "host.")
	sources := []culprit.Source{c.fileSource(host, t, series), processSource(host, id, series), clientSource(t, series)}
	device := c.deviceOf(t, series)
	for i := range targets {
		// A resource's file system may be listed only as the host's.
		other := &targets[i]
		onDevice := id == "" && device != "" && strings.HasPrefix(series, "disk.") && device == c.deviceOf(other, "disk.used")
		if db, ok := c.resources[other.Resource].database.(culprit.Provider); ok && (other == t || onDevice) {
			name, _, _ := strings.Cut(series, " ")
			if other == t {
				name = series
			}
			sources = append(sources, ownedBy(other.Resource, db.CulpritSource(name)))
		}
	}
	return joinSources(sources)
}

// joinSources combines the sources that are not nil. The result fails only if it has no usages.
func joinSources(sources []culprit.Source) culprit.Source {
	if sources = slices.DeleteFunc(sources, func(s culprit.Source) bool { return s == nil }); len(sources) == 0 {
		return nil
	}
	return func(ctx context.Context) (all []culprit.Usage, failed error) {
		for _, source := range slices.Backward(sources) { // a scan of files may use all the time
			if usages, err := source(ctx); err == nil {
				all = append(all, usages...)
			} else {
				failed = err
			}
		}
		if len(all) == 0 {
			return nil, failed
		}
		return all, nil
	}
}

func ownedBy(id forestall.ResourceID, source culprit.Source) culprit.Source {
	if source == nil {
		return nil
	}
	return func(ctx context.Context) ([]culprit.Usage, error) {
		usages, err := source(ctx)
		for i := range usages {
			usages[i].Resource = string(id)
		}
		return usages, err
	}
}

// deviceOf returns the device number of the file system that a series of t measures, or "".
func (c *Collector) deviceOf(t *Target, series string) string {
	if series == "disk.used" || series == "inodes.used" {
		return c.host.faults.volumes.deviceNumber(t.Dir)
	}
	for _, m := range c.fileSystems.ranked {
		if m.Series == "host."+series {
			return m.fs.device
		}
	}
	if r := c.resources[t.Resource]; r != nil {
		for _, m := range c.fileSystems.ranked {
			if own := (&sink{samples: r.samples}).find(series); own != nil && r.writes.to[m.fs] && m.repeats(*own) {
				return m.fs.device
			}
		}
	}
	return ""
}

func (c *Collector) fileSource(host consumers.Host, t *Target, series string) culprit.Source {
	if dir := t.Dir; series == "disk.used" && t.hasQuota() {
		return ownedBy(t.Resource, func(ctx context.Context) ([]culprit.Usage, error) { return host.Directory(ctx, dir), nil })
	}
	device := c.deviceOf(t, series)
	if device == "" {
		return nil
	}
	return func(ctx context.Context) ([]culprit.Usage, error) {
		return host.FileSystem(ctx, device, strings.HasPrefix(series, "inodes.")), nil
	}
}

func processSource(host consumers.Host, id forestall.ResourceID, series string) culprit.Source {
	var quantity consumers.Quantity
	switch series {
	case "memory.used", "memory.cgroup":
		quantity = consumers.Status("RssAnon", "VmSwap") // shared memory would count for each process that maps it
	case "memory.data":
		quantity = consumers.Status("VmData")
	case "memory.virtual":
		quantity = consumers.Status("VmSize")
	case "threads", "threads.cgroup", "threads.pids", "threads.total":
		quantity = consumers.Status("Threads")
	case "files.open":
		buf := make([]byte, 4096)
		quantity = func(dir string) float64 {
			n, _ := entries(dir+"/fd", buf) // 0 if the process has exited
			return float64(n)
		}
	default:
		return nil
	}
	return func(ctx context.Context) ([]culprit.Usage, error) { return host.Processes(ctx, string(id), quantity) }
}

// clientSource counts the connections to a local resource by the client's address, if they can
// exhaust the series.
func clientSource(t *Target, series string) culprit.Source {
	host, portText, _ := net.SplitHostPort(t.Address)
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil || t.Remote || series != "files.open" && (!strings.HasPrefix(series, "app.") || !strings.Contains(series, "connections")) {
		return nil
	}
	local, _ := netip.ParseAddr(host) // a host name matches any address
	return ownedBy(t.Resource, func(context.Context) (usages []culprit.Usage, err error) {
		const maxClients = 50_000
		counts := map[netip.Addr]float64{}
		err = listSockets(uint16(port), uint16(port), func(s socket) {
			open := s.state == tcpEstablished || s.state == tcpCloseWait
			if client := s.remote.Addr(); open && (!local.IsValid() || s.local.Addr() == local) && (len(counts) < maxClients || counts[client] > 0) {
				counts[client]++
			}
		})
		for client, count := range counts {
			usages = append(usages, culprit.Usage{Kind: culprit.Client, Name: client.String(), Value: count})
		}
		return usages, err
	})
}
