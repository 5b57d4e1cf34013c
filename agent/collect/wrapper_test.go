package collect

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestMetricsDescribeTheProgramAndNotItsWrapper(t *testing.T) {
	for _, wrapper := range []string{"/usr/bin/podman\x00run\x00", "npm start\x00\x00", "/bin/bash\x00/srv/start.sh\x00"} {
		proc, sys := tree(t)
		writeProcess(t, proc, 10, 100, 3000, 5)
		write(t, wrapper, proc, "10/cmdline")
		writeProcess(t, proc, 11, 100, 1000, 5)
		write(t, "Max open files            4000                 4096                 files\n", proc, "11/limits")
		c := New(Config{Proc: proc, Sys: sys, Kmsg: filepath.Join(proc, "none")})
		defer c.Close()
		now := noon
		want := func(series string, value, limit float64, pids ...int) {
			t.Helper()
			now = now.Add(time.Second)
			if got := find(t, c.Sample(t.Context(), now, []Target{{Resource: "a", PIDs: pids}})[1], series); got.Value != value || got.Limit != limit {
				t.Errorf("%q: %s of %v is %g of %g, want %g of %g", wrapper, series, pids, got.Value, got.Limit, value, limit)
			}
		}
		want("files.open", 2, 20, 10) // a script may be the program
		want("files.open", 2, 4000, 10, 11)
		want("memory.data", 1000*pageSize, 0, 10, 11)
		want("memory.rss", 25*pageSize, 0, 10, 11)
		for fd := range 15 {
			write(t, "", proc, "10/fd", fmt.Sprint(fd))
		}
		want("files.open", 15, 20, 10, 11) // the wrapper's failure would end the program too
	}
}

func TestCgroupLimitsOfEveryProcessCount(t *testing.T) {
	proc, sys := tree(t)
	writeProcess(t, proc, 10, 100, 1000, 5)
	writeProcess(t, proc, 11, 100, 1000, 5)
	for file, text := range map[string]string{"memory.current": "700", "memory.max": "900", "pids.current": "40", "pids.max": "100"} {
		write(t, text+"\n", sys, "fs/cgroup/shop/11", file)
	}
	c := New(Config{Proc: proc, Sys: sys, Kmsg: filepath.Join(proc, "none")})
	defer c.Close()
	got := values(c.Sample(t.Context(), noon, []Target{{Resource: "a", PIDs: []int{10, 11}}})[1])
	if got["memory.cgroup"] != 700 || got["threads.cgroup"] != 40 {
		t.Errorf("the second process's cgroup is missing from %v", got)
	}
}

func TestCPUQuotaOfAStartingContainerIsNoReduction(t *testing.T) {
	proc, sys := tree(t)
	writeProcess(t, proc, 10, 100, 1000, 5)
	writeProcess(t, proc, 11, 100, 1000, 5)
	write(t, "50000 100000\n", sys, "fs/cgroup/shop/11/cpu.max")
	c := New(Config{Proc: proc, Sys: sys, Kmsg: filepath.Join(proc, "none")})
	defer c.Close()
	c.Sample(t.Context(), noon, []Target{{Resource: "a", PIDs: []int{10}}})
	if got := values(c.Sample(t.Context(), noon.Add(limitsEvery), []Target{{Resource: "a", PIDs: []int{10, 11}}})[1]); got["cpu.withheld"] != 0 {
		t.Errorf("%g CPUs are reported as withheld", got["cpu.withheld"])
	}
}

func TestRestartBetweenSamplesReopensTheCgroup(t *testing.T) {
	proc, sys := tree(t)
	c := New(Config{Proc: proc, Sys: sys, Kmsg: filepath.Join(proc, "none")})
	defer c.Close()
	for _, pid := range []int{10, 11} {
		if err := os.RemoveAll(filepath.Join(sys, "fs/cgroup/shop")); err != nil {
			t.Fatal(err)
		}
		writeProcess(t, proc, pid, 100, 1000, 5)
		write(t, "0::/shop\n", proc, fmt.Sprint(pid), "cgroup")
		write(t, fmt.Sprintln(pid), sys, "fs/cgroup/shop/pids.current")
		write(t, "100\n", sys, "fs/cgroup/shop/pids.max")
		b := c.Sample(t.Context(), noon.Add(time.Duration(pid)*limitsEvery), []Target{{Resource: "a", PIDs: []int{pid}}})[1]
		if got := find(t, b, "threads.cgroup").Value; got != float64(pid) {
			t.Errorf("got %g tasks, want %d", got, pid)
		}
	}
}
