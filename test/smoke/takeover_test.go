//go:build smoke

package smoke

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

func TestBrokenPrerequisiteWithdrawsProtection(t *testing.T) {
	if os.Getenv("FORESTALL_TEST_TAKEOVER") == "" {
		t.Skip("run make test-takeover")
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c := up(t, localcluster.Config{Agents: map[string]string{"e1": "east", "w1": "west"}})
	standby, config := c.Agents["w1"], filepath.Join(c.Dir, "w1.yaml")
	standby.Stop(5 * time.Second)
	text, err := os.ReadFile(config)
	check(err)
	check(os.WriteFile(config, []byte(strings.Replace(string(text), `address: "127.0.0.1"`, `address: "127.0.0.2"`, 1)), 0o600)) // frees the fixed port
	check(standby.Start())

	dir, listen := tempDir(t), port(t)
	program, envFile := filepath.Join(dir, "shop"), filepath.Join(dir, "env")
	check(os.Symlink(filepath.Join(programs(t), "shop"), program))
	check(os.WriteFile(envFile, []byte("A=1\n"), 0o644))
	_, fixedPort, _ := net.SplitHostPort(port(t))
	serve(t, c, listen, fmt.Sprintf(`{schema: forestall.group/v1, id: shop, kind: service, driver: process, writer_policy: multi, home: east,
process: {command: [%s, serve, --listen, "${address}", --data, "${data}"], env_file: %s, port: %s}, listen: {address: %q, nodes: [w1]},
standbys: [{environment: west, tier: cold, when: {always: true}}], policy: {autonomy: auto, prediction: "off"}}`, program, envFile, fixedPort, listen))

	await := func(state, reason string) {
		t.Helper()
		var p *forestallpb.Protection
		began := time.Now()
		err := local.Until(t.Context(), time.Minute, state+" "+reason, func(ctx context.Context) (bool, error) {
			r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: "shop"})
			p = r.GetGroup().GetProtection()
			return p.GetState() == state && strings.Contains(p.GetReason(), reason) && r.GetGroup().GetOperation() == "", err
		})
		t.Logf("after %s, %s: %s / %s", time.Since(began).Round(time.Second), p.GetState(), p.GetReason(), p.GetRemedy())
		check(err)
	}
	hide := func(path string) (repair func() error) {
		check(os.Rename(path, path+".hidden"))
		return func() error { return os.Rename(path+".hidden", path) }
	}
	occupy := func(address string) (repair func() error) {
		l, err := net.Listen("tcp", address)
		check(err)
		return l.Close
	}
	verify := func(reason string, repair func() error) {
		t.Helper()
		if r := run(t, c.Command("forestall", "group", "switchover", "shop", "--dry-run")); r.code == 0 || !strings.Contains(r.out+r.errout, reason) {
			t.Errorf("the dry run does not report %q: %+v", reason, r)
		}
		await("unprotected", reason)
		check(repair())
		await("protected", "on w1")
	}
	await("protected", "on w1")
	verify(program, hide(program))
	verify(envFile, hide(envFile))
	verify(fixedPort, occupy("127.0.0.2:"+fixedPort))

	standby.Stop(5 * time.Second)
	repair := occupy(listen)
	check(standby.Start())
	await("unprotected", "no router would serve "+listen+": on w1")
	check(repair())
	await("protected", "on w1")
	t.Log(must(t, c.Command("forestall", "group", "describe", "shop")))

	killNode(t, c, c.Dir, "e1")
	check(local.Until(t.Context(), time.Minute, "a response from the standby", func(ctx context.Context) (bool, error) { return shopResponds(ctx, listen) }))
}
