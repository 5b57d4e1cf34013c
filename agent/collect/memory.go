//go:build linux

package collect

import "bytes"

// shrinkableARC returns the bytes that the ZFS cache gives up under memory pressure, from the text
// of /proc/spl/kstat/zfs/arcstats. MemAvailable does not include them.
func shrinkableARC(stats []byte) uint64 {
	field := func(name string) uint64 {
		var v [2]uint64 // type and value
		_, rest, _ := bytes.Cut(stats, []byte(name))
		numbers(rest, v[:])
		return v[1]
	}
	size, least := field("\nsize "), field("\nc_min ")
	return size - min(size, least)
}
