//go:build smoke

package precursors

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/internal/localcluster"
)

const isolated = "FORESTALL_TEST_ISOLATED"

// TestMain runs the tests in their own mount and network namespaces. The binary is also the workload.
func TestMain(m *testing.M) {
	if len(os.Args) == 3 && os.Args[1] == "serve" {
		panic(serve(os.Args[2]))
	}
	if os.Getenv(isolated) != "" {
		os.Exit(m.Run())
	}
	cmd := exec.Command(os.Args[0], os.Args[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), isolated+"=1"), os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS | syscall.CLONE_NEWNET}
	if err := cmd.Run(); err != nil {
		fmt.Fprintln(os.Stderr, "the tests failed, or could not start without root:", err)
		os.Exit(1)
	}
}

// serve runs a service that starts to log errors at /log, and to respond slowly at /slow.
func serve(address string) error {
	var delay atomic.Int64
	http.HandleFunc("/", func(http.ResponseWriter, *http.Request) { time.Sleep(time.Duration(delay.Load())) })
	http.HandleFunc("/slow", func(http.ResponseWriter, *http.Request) { delay.Store(int64(3 * time.Second)) })
	http.HandleFunc("/log", func(http.ResponseWriter, *http.Request) {
		go func() {
			for range time.Tick(time.Second) {
				fmt.Fprint(os.Stderr, strings.Repeat("ERROR the cache is corrupt\n", 300))
			}
		}()
	})
	return http.ListenAndServe(address, nil)
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// shell runs a script in dir.
func shell(t *testing.T, dir, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

// host is an address, and a command that prepares the namespaces of its processes.
type host struct {
	address string
	wrapper []string
}

func (h *host) Address() string { return h.address }
func (h *host) Command(args []string) []string {
	return append(h.wrapper[:len(h.wrapper):len(h.wrapper)], args...)
}
func (h *host) Start(start func() error) error { return start() }
func (h *host) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, address)
}

type lab struct {
	*localcluster.Cluster
	dir string

	mu    sync.Mutex
	hosts map[string]*host
}

func (l *lab) host(name string) *host {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.hosts[name] == nil {
		l.hosts[name] = &host{address: fmt.Sprintf("10.9.0.%d", 10+len(l.hosts))}
	}
	return l.hosts[name]
}

// disk mounts a new ext4 file system as the data directory of a node. Its image is in the
// directory NODE.store, on which the script store may mount something.
func (l *lab) disk(t *testing.T, node, store string) {
	shell(t, l.dir, fmt.Sprintf(`n=%s; mkdir $n $n.store; %s
truncate -s 128M $n.store/image; mkfs.ext4 -q -b 4096 -E lazy_itable_init=0 $n.store/image; fallocate -l 128M $n.store/image
mount -o loop,errors=remount-ro $n.store/image $n; chmod 755 $n`, node, store))
	t.Cleanup(func() {
		shell(t, l.dir, fmt.Sprintf("umount -l %[1]s; ! mountpoint -q %[1]s.store || umount -l %[1]s.store", node))
	})
}

// fixtures replaces the kernel log and the network counters of a node by the files NODE.kmsg and NODE.proc/dev.
func (l *lab) fixtures(t *testing.T, node string) {
	base := filepath.Join(l.dir, node)
	shell(t, l.dir, fmt.Sprintf("n=%s; mkdir -p $n.net/eth0/device $n.proc; touch $n.kmsg $n.proc/dev", node))
	l.host(node).wrapper = []string{"unshare", "-m", "sh", "-ec", `mount --bind "$0.kmsg" /dev/kmsg; mount --bind "$0.net" /sys/class/net; mount --bind "$0.proc" /proc/$$/net; exec "$@"`, base}
}

// link moves a node into its own network namespace, behind a link that delays each packet.
func (l *lab) link(t *testing.T, node string, delay *atomic.Int64) {
	var ends [2]*os.File
	for i := range ends {
		fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
		check(t, err)
		request, err := unix.NewIfreq(fmt.Sprint("link", i))
		check(t, err)
		request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		check(t, unix.IoctlIfreq(fd, unix.TUNSETIFF, request))
		ends[i] = os.NewFile(uintptr(fd), "tun")
		t.Cleanup(func() { ends[i].Close() })
	}
	go relay(ends[0], ends[1], delay)
	go relay(ends[1], ends[0], delay)
	namespace := filepath.Join(l.dir, node+".ns")
	shell(t, l.dir, fmt.Sprintf(`n=%s; touch $n; unshare --net=$n true; ip link set link1 netns $n
ip address add 10.9.1.1/24 dev link0; ip link set link0 up
nsenter --net=$n sh -ec 'ip link set lo up; ip address add 10.9.1.2/24 dev link1; ip link set link1 up; ip route add default dev link1'`, namespace))
	t.Cleanup(func() { shell(t, l.dir, "umount "+namespace) })
	*l.host(node) = host{"10.9.1.2", []string{"nsenter", "--net=" + namespace}}
}

func relay(from, to *os.File, delay *atomic.Int64) {
	type packet struct {
		data []byte
		due  time.Time
	}
	queue := make(chan packet, 4096)
	defer close(queue)
	go func() {
		for p := range queue {
			time.Sleep(time.Until(p.due))
			_, _ = to.Write(p.data) // a link may lose packets
		}
	}()
	for {
		data := make([]byte, 2048)
		n, err := from.Read(data)
		if err != nil {
			return
		}
		queue <- packet{data[:n], time.Now().Add(time.Duration(delay.Load()))}
	}
}

// everySecond calls f with 1, 2 and so on, until the test ends.
func everySecond(t *testing.T, f func(n int)) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() {
		for n := 1; t.Context().Err() == nil; n++ {
			f(n)
			time.Sleep(time.Second)
		}
	})
}
