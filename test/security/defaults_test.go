//go:build smoke

package security

import (
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/need"
	"github.com/forestall/forestall/internal/testkit/testdir"
)

const plainService = `schema: forestall.group/v1
id: web
kind: service
driver: process
writer_policy: multi
home: east
process: {command: [{dir}/web, serve, "${address}"]}
listen: {address: "{web}"}
`

// startWithDefaults starts an agent whose configuration has neither workload_user nor allow lists.
func startWithDefaults(t *testing.T) lab {
	need.Root(t, "switch users")
	t.Parallel()
	l, dir := lab{t: t}, testdir.New(t, "defaults")
	ports, err1 := local.Ports(1)
	bin, err2 := filepath.Abs("../../bin")
	self, err := os.ReadFile("/proc/self/exe")
	l.must(errors.Join(err1, err2, err, os.Chmod(dir, 0o755)))
	l.expand = strings.NewReplacer("{dir}", dir, "{web}", ports[0]).Replace
	l.write("web", string(self), 0o755)
	l.write("private", "API_KEY="+secret+"\n", 0o600)
	l.Cluster, err = localcluster.Up(t.Context(), localcluster.Config{Bin: bin, Dir: dir, Servers: 1, Released: true, Agents: map[string]string{"e1": "east"}})
	t.Cleanup(l.Down)
	l.must(err)
	return l
}

func (l lab) page() string {
	r, err := http.Get(l.expand("http://{web}/"))
	if err != nil {
		return err.Error()
	}
	body, _ := io.ReadAll(r.Body)
	l.must(r.Body.Close())
	return string(body)
}

func (l lab) wantRootsFileRefused() {
	l.apply(strings.NewReplacer("id: web", "id: thief", `"]}`, `"], env_file: {dir}/private}`, `listen: {address: "{web}"}`, "").Replace(plainService))
	l.until("only root or an administrator can read it", func() string { return strings.Join(strings.Fields(l.cli("group", "describe", "thief")), " ") })
}

func TestNewNodeGivesSpecsNeitherRootNorItsFiles(t *testing.T) {
	l := startWithDefaults(t)
	l.apply(plainService)
	if l.until("root=", l.page); strings.Contains(l.page(), "root=true") {
		t.Fatal("the workload runs as root")
	}
	l.wantRootsFileRefused()
}

func TestOlderNodeKeepsItsDefaultsWhileAGroupNeedsThem(t *testing.T) {
	l := startWithDefaults(t)
	l.Agents["e1"].Kill()
	l.must(errors.Join(os.Remove(l.Dir+"/e1/safe-defaults"), l.Agents["e1"].Start()))
	l.apply(plainService)
	l.until("root=true", l.page)
	l.until("group web: its programs run as root", func() string { return l.cli("status") })
	l.cli("group", "delete", "web", "--stop")
	l.until("safe-defaults", func() string {
		found, _ := filepath.Glob(l.Dir + "/e1/safe-*")
		return strings.Join(found, "")
	})
	l.apply(plainService)
	l.until("root=false", l.page)
	l.wantRootsFileRefused()
}
