//go:build smoke

package existing

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/forestall/forestall/test/lab/network"
	"github.com/forestall/forestall/test/smoke/cluster"
)

// BenchmarkPolling measures the whole agent while it polls, probes and scores 100 devices
// with default settings. One real snmpd with 48 ports responds at all of their addresses.
func BenchmarkPolling(b *testing.B) {
	const devices, perGroup, window = 100, 4, 30 * time.Second
	for _, version := range []string{"v2c", "v3"} {
		b.Run(version, func(b *testing.B) {
			dir := b.TempDir()
			lab, err := network.Start(b.Context(), dir)
			b.Cleanup(func() { check(b, lab.Close()) })
			check(b, err)
			secret, settings := filepath.Join(dir, "passphrase"), ""
			check(b, os.WriteFile(secret, []byte("benchmark"), 0o600))
			if version == "v3" {
				settings = fmt.Sprintf("user: bench, auth_file: %s, privacy_file: %[1]s", secret)
			}
			_, err = lab.Server.Shell(b.Context(), `for i in $(seq 23); do ip link add a$i up type veth peer name b$i; ip link set b$i up; done
				printf 'rocommunity public\ncreateUser bench SHA-256 benchmark AES\nrouser bench priv\n' >/run/snmpd.conf
				MIBS= SNMP_PERSISTENT_DIR=/run/snmp /usr/sbin/snmpd -C -c /run/snmpd.conf -I -smux -Ln udp:161`)
			check(b, err)
			o := startCluster(b, cluster.Config{Dir: dir, More: map[string]string{"poller": fmt.Sprintf("slots: %d\n", devices)}}, lab.Server, "127.0.1.", map[string]host{"poller": {lab.Server, "127.0.0.1"}})
			var specs strings.Builder
			for i := range devices {
				if i%perGroup == 0 {
					o.group = fmt.Sprint("rack", i/perGroup)
					fmt.Fprintf(&specs, "---\nschema: forestall.group/v1\nid: %s\nkind: network\ndriver: external\nwriter_policy: multi\nhome: east\nexternal:\n  snmp: {%s}\n  endpoints:\n", o.group, settings)
				}
				fmt.Fprintf(&specs, "    - {address: 127.0.2.%d}\n", i+1)
			}
			o.run(o.applying(specs.String())...)
			o.until("the last group has rates", func() bool {
				return strings.Contains(o.run("group", "describe", o.group), "link.all.loss")
			})
			before := childStat(b, o.cluster.Agents["poller"].PID())
			<-time.After(window)
			after := childStat(b, o.cluster.Agents["poller"].PID())
			b.ReportMetric(100*(after.CPUTime()-before.CPUTime())/window.Seconds(), "%core")
			b.ReportMetric(float64(after.ResidentMemory())/(1<<20), "MiB")
			b.ReportMetric(0, "ns/op")
		})
	}
}

// childStat returns the statistics of the process that nsenter started.
func childStat(b *testing.B, parent int) procfs.ProcStat {
	b.Helper()
	all, err := procfs.AllProcs()
	check(b, err)
	for _, p := range all {
		if stat, err := p.Stat(); err == nil && stat.PPID == parent {
			return stat
		}
	}
	b.Fatal("the agent is not running")
	return procfs.ProcStat{}
}
