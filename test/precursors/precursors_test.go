//go:build smoke

// Package precursors injects host faults and sustained symptoms into a cluster of the built
// programs, and checks that each moves its group with the default thresholds. It needs root.
package precursors

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/testdir"
)

// learning is how long the agents need to establish their metric baselines, plus a margin.
const learning = 135 * time.Second

// scenario is one injected fault. It runs on its own node, environment and group, which are
// all named after it.
type scenario struct {
	name      string
	reason    string // a pattern for the explanation
	nodeScore bool   // the node's score must show it too
	sustained bool   // it needs a normal level, and takes minutes
	prepare   func(t *testing.T, l *lab)
	inject    func(t *testing.T, l *lab, url string)
}

func get(path string) func(*testing.T, *lab, string) {
	return func(t *testing.T, _ *lab, url string) {
		response, err := http.Get(url + path)
		check(t, err)
		check(t, response.Body.Close())
	}
}

// kernelLog returns a scenario that appends messages to the node's fixture each second.
func kernelLog(name, reason string, sustained bool, messages string) scenario {
	return scenario{
		name: name, reason: reason, nodeScore: true, sustained: sustained,
		prepare: func(t *testing.T, l *lab) { l.fixtures(t, name) },
		inject: func(t *testing.T, l *lab, _ string) {
			everySecond(t, func(int) { writeFixture(t, filepath.Join(l.dir, name+".kmsg"), os.O_APPEND, messages) })
		},
	}
}

func writeFixture(t *testing.T, path string, flag int, text string) {
	f, err := os.OpenFile(path, os.O_WRONLY|flag, 0)
	if err == nil {
		defer f.Close()
		_, err = f.WriteString(text)
	}
	if err != nil {
		t.Error(err)
	}
}

func scenarios() []scenario {
	var delay atomic.Int64
	return []scenario{
		{
			name: "io", reason: `I/O errors on .*loop\d`, nodeScore: true,
			prepare: func(t *testing.T, l *lab) { l.disk(t, "io", "mount -t tmpfs -o size=130M none $n.store") },
			inject: func(t *testing.T, l *lab, _ string) {
				// Cause I/O errors: punch a hole in the disk image at the file's block, and fill the
				// file system that holds the image so that the hole cannot be written.
				const write = "dd if=/dev/zero of=io/file bs=4k count=1 oflag=direct conv=notrunc,fsync"
				shell(t, l.dir, write+`; block=$(filefrag -e io/file | awk '$1 == "0:" {print $4 + 0}')
fallocate -p -o $((block * 4096)) -l 4096 io.store/image; ! dd if=/dev/zero of=io.store/filler bs=4k`)
				everySecond(t, func(int) { shell(t, l.dir, "! "+write) })
			},
		},
		{
			name: "readonly", reason: `failed file system .*read-only`, nodeScore: true,
			prepare: func(t *testing.T, l *lab) { l.disk(t, "readonly", "") },
			inject: func(t *testing.T, l *lab, _ string) {
				shell(t, l.dir, `echo test >/sys/fs/ext4/$(basename $(findmnt -no SOURCE readonly))/trigger_fs_error`)
			},
		},
		{
			name: "stall", reason: `stalled disk under .*loop\d`, nodeScore: true,
			prepare: func(t *testing.T, l *lab) {
				l.disk(t, "stall", "truncate -s 512M $n.outer; mkfs.ext4 -q $n.outer; mount -o loop $n.outer $n.store")
			},
			inject: func(t *testing.T, l *lab, _ string) {
				shell(t, l.dir, "fsfreeze -f stall.store")
				writer := exec.Command("dd", "if=/dev/zero", "of="+l.dir+"/stall/file", "bs=4k", "count=1", "oflag=direct")
				t.Cleanup(func() {
					shell(t, l.dir, "fsfreeze -u stall.store")
					check(t, writer.Wait())
				})
				check(t, writer.Start())
			},
		},
		kernelLog("oom", "OOM kills on the host", false, "3,1,1,-;Out of memory: Killed process 77 (report) total-vm:9000kB\n"),
		{
			name: "nic", reason: `NIC errors on eth0`, nodeScore: true,
			prepare: func(t *testing.T, l *lab) { l.fixtures(t, "nic") },
			inject: func(t *testing.T, l *lab, _ string) {
				everySecond(t, func(n int) {
					writeFixture(t, filepath.Join(l.dir, "nic.proc/dev"), 0, fmt.Sprintf("  eth0: 0 %d %d 0 0 0 0 0 0 0 0 0 0 0 0 0\n", 20000*n, 500*n))
				})
			},
		},
		kernelLog("kernel", "kernel errors", true, strings.Repeat("3,1,1,-;DMAR: DRHD: handling fault status reg 2\n", 20)),
		{name: "logs", reason: `log errors \S+ for .*normally`, sustained: true, inject: get("/log")},
		{name: "slow", reason: `probe page`, sustained: true, inject: get("/slow")},
		{
			name: "network", reason: "network latency", sustained: true,
			prepare: func(t *testing.T, l *lab) { l.link(t, "network", &delay) },
			inject:  func(*testing.T, *lab, string) { delay.Store(int64(125 * time.Millisecond)) },
		},
	}
}

// apply starts a service on the node of the same name, and returns its URL.
func (l *lab) apply(t *testing.T, name string) string {
	check(t, l.Command("forestall", "environment", "apply", name, "--failure-domain", name).Run())
	check(t, l.StartAgent(t.Context(), name, name))
	active, err := l.Apply(t.Context(), fmt.Sprintf(`schema: forestall.group/v1
id: %s
kind: service
driver: process
writer_policy: multi
home: %[1]s
caller_timeout: 5s
process: {command: [%q, serve, "${host}:${port}"]}
probes: [{name: page, type: http, timeout: 5s, http: {path: /, timeout: 5s}}]
standbys: [{environment: west}]
policy:
  autonomy: auto
  canary: {soak: 1s} # the fleet's budget allows one move at a time
  ramp: {steps: [100], soak: 1s}
`, name, l.dir+"/service"))
	check(t, err)
	return "http://" + active.GetAddress()
}

// expect waits until the output of a CLI command matches pattern.
func (l *lab) expect(t *testing.T, limit time.Duration, command, pattern string) {
	t.Helper()
	var out []byte
	for start := time.Now(); time.Since(start) < limit; time.Sleep(limit / 100) {
		if out, _ = l.Command("forestall", strings.Fields(command)...).CombinedOutput(); regexp.MustCompile(pattern).Match(out) {
			return
		}
	}
	t.Fatalf("forestall %s does not match %s:\n%s", command, pattern, out)
}

func (l *lab) operations(ctx context.Context, group string) ([]*forestallpb.Operation, error) {
	list, err := l.ListOperations(ctx, &forestallpb.ListOperationsRequest{Group: group})
	return list.GetOperations(), err
}

func TestEachFailureSignalMovesAffectedGroup(t *testing.T) {
	bin, err := filepath.Abs("../../bin")
	check(t, err)
	l := &lab{dir: testdir.New(t, "precursors"), hosts: map[string]*host{}}
	shell(t, l.dir, "ip link set lo up; ip address add 10.9.0.1/24 dev lo; chmod 755 .; cp "+os.Args[0]+" service")
	shell(t, l.dir, "cat /proc/meminfo >meminfo; mount --bind meminfo /proc/meminfo") // other programs must not cause a forecast
	all := slices.DeleteFunc(scenarios(), func(s scenario) bool { return s.sustained && testing.Short() })
	for _, s := range all {
		if s.prepare != nil {
			s.prepare(t, l)
		}
	}
	l.Cluster, err = localcluster.Up(t.Context(), localcluster.Config{
		Bin: bin, Dir: l.dir, Agents: map[string]string{"west-1": "west", "west-2": "west"},
		On: func(name string) localcluster.Host { return l.host(name) },
	})
	t.Cleanup(l.Down)
	check(t, err)
	l.apply(t, "calm") // its agent reads the kernel's messages about the other nodes' disks
	t.Cleanup(func() {
		if operations, err := l.operations(context.Background(), "calm"); err != nil || len(operations) > 1 {
			t.Errorf("the healthy group was not left alone: %v, %v", operations, err)
		}
	})
	for _, s := range all {
		url, started := l.apply(t, s.name), time.Now()
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			limit := 6 * time.Minute
			if s.sustained {
				time.Sleep(learning - time.Since(started))
				limit = 11 * time.Minute
			}
			s.inject(t, l, url)
			if s.nodeScore && !s.sustained {
				l.expect(t, 30*time.Second, "node describe "+s.name, s.reason)
			}
			var move *forestallpb.Operation
			injected := time.Now()
			if err := local.Until(t.Context(), limit, "switchover", func(ctx context.Context) (bool, error) {
				time.Sleep(time.Second)
				operations, err := l.operations(ctx, s.name)
				for _, op := range operations {
					if op.GetKind() == "switchover" && op.GetState() == "succeeded" {
						move = op
					}
				}
				return move != nil, err
			}); err != nil {
				explanation, _ := l.Command("forestall", "explain", s.name, "--verbose").CombinedOutput()
				t.Fatalf("%v\n%s", err, explanation)
			}
			t.Logf("moved after %s: %s", time.Since(injected).Round(time.Second), move.GetReason())
			l.expect(t, 30*time.Second, "explain "+move.GetDecision(), s.reason)
			if s.nodeScore {
				l.expect(t, 30*time.Second, "node describe "+s.name, s.reason)
			}
			active, err := l.UntilServing(t.Context(), 2*time.Minute, s.name)
			if check(t, err); active.GetEnvironment() != "west" {
				t.Fatalf("the active resource is %v", active)
			}
			get("/")(t, l, "http://"+active.GetAddress())
		})
	}
}
