//go:build linux

package collect

import (
	"os"
	"strconv"
	"strings"

	"github.com/forestall/forestall/internal/lazyregexp"
)

var (
	metaspaceFlag = lazyregexp.New(`-XX:MaxMetaspaceSize=(\d+)([kKmMgG]?)`)
	maxHeapFlag   = lazyregexp.New(`-(?:Xmx|XX:MaxHeapSize=)(\d+)([kKmMgG]?)`)
	maxRAMFlag    = lazyregexp.New(`-XX:MaxRAM=(\d+)([kKmMgG]?)`)
	heapShareFlag = lazyregexp.New(`-XX:MaxRAMPercentage=(\d+(?:\.\d+)?)()`)
)

// jvmFlag returns the last value of a flag, multiplied by its unit, or 0.
func jvmFlag(flag *lazyregexp.Regexp, args string) (value float64) {
	for _, m := range flag.FindAllStringSubmatch(args, -1) {
		n, _ := strconv.ParseFloat(m[1], 64) // the pattern matches only numbers
		value = n * float64(int(1)<<(10*strings.Index(" kmg", strings.ToLower(m[2]))))
	}
	return value
}

// maxHeap derives the maximum heap of a JVM from its arguments and the memory available to it.
func maxHeap(dir string, memory float64) float64 {
	cmdline, _ := os.ReadFile(dir + "/cmdline") // the default applies if this is unreadable
	args := environment(dir, "JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS") + string(cmdline) + environment(dir, "_JAVA_OPTIONS")
	if size := jvmFlag(maxHeapFlag, args); size > 0 {
		return size
	}
	if size := jvmFlag(maxRAMFlag, args); size > 0 {
		memory = size
	}
	if percent := jvmFlag(heapShareFlag, args); percent > 0 {
		return memory * percent / 100
	}
	return memory / 4
}
