//go:build smoke

package vm

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/forestallpb"
)

// The hypervisor cannot see the guest's file systems.
func TestAgentInGuestContributesToScore(t *testing.T) {
	s := newSite(t)
	s.must(s.lab.AddPrograms(filepath.Join(s.Bin, "forestall-agent")))
	token, err := s.CreateToken(t.Context(), &forestallpb.CreateTokenRequest{Role: "agent", Environment: "other", Ttl: durationpb.New(time.Hour)})
	s.must(err)
	s.apply(s.imageGroup(fmt.Sprintf(`umask 077; mkdir /data; mount -t tmpfs -o size=4m,mode=700 data /data
echo '%s' >/token
echo '{schema: forestall.agent/v1, node: ${resource}, environment: other, address: ${ip}, data_dir: /data, servers: ["%s"], join_token_file: /token}' >/agent.yaml
sleep 2; forestall-agent -config /agent.yaml >/agent.log 2>&1
`, token.GetSecret(), strings.Join(s.Addresses, `", "`))) + "  memory: 512MiB\n  guest_node: ${resource}\n")
	s.active()
	if err := s.UntilConnected(t.Context(), patience, 4); err != nil {
		t.Fatal(err, s.guest(guestIP, "cat /agent.log"))
	}
	s.guest(guestIP, "(while sleep 1; do dd if=/dev/zero bs=32k count=1 >>/data/file; done) >/dev/null 2>&1 &")
	s.until("risk in the guest", func(ctx context.Context) error {
		g, err := s.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: "app"})
		if d := g.GetDecision(); d.GetClass() != "risk-guest" || !strings.Contains(g.String(), "guest.disk.used") {
			return errors.Join(err, errors.New(d.GetReason()))
		}
		s.say("%s", g.GetDecision().GetReason())
		return nil
	})
}

func TestParkedStandbyTakesOver(t *testing.T) {
	for name, settings := range map[string][2]string{"cold": {"cold", ""}, "paused": {"warm", ""}, "saved": {"warm", "  warm: saved\n"}} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			s.apply(s.imageGroup("") + settings[1] + `  sizes: {small: {memory: 128MiB}}
writer_policy: multi
standbys: [{environment: west, size: small, tier: ` + settings[0] + `, when: {always: true}}]
policy: {autonomy: auto, prediction: off, drill_age: 0s, on_failure: {action: move}}`)
			standby := s.await("standby", func(r *forestallpb.Resource) bool { return r.GetRole() == "standby" })
			if state := s.virsh(s.h2, "list", "--all", "--managed-save"); !strings.Contains(state, strings.Replace(name, "cold", "shut off", 1)) {
				t.Fatalf("the standby is not %s:\n%s", name, state)
			}
			s.kill(s.h1, qemu)
			s.completed("failover")
			if _, mib := s.size(router); mib <= 128 || s.bootID(router) != s.bootID(standby.GetAddress()) {
				t.Errorf("the standby does not serve at full size: %d MiB", mib)
			}
		})
	}
}

func TestCreatedVMRestartsResizesAndIsDeleted(t *testing.T) {
	const policy = "policy: {autonomy: auto, prediction: off}\n"
	s := newSite(t)
	s.apply(s.imageGroup("") + policy)
	s.active()
	s.writeDisk("kept")
	s.kill(s.h1, qemu)
	s.completed("restart")
	s.active()
	s.cli("group", "migrate", "app")
	s.apply(s.imageGroup("") + "  memory: 320MiB\n" + policy)
	s.await("pending restart", func(r *forestallpb.Resource) bool { return len(r.GetConfig().GetPending()) > 0 })
	s.cli("group", "restart", "app")
	if _, mib := s.size(guestIP); mib < 256 {
		t.Errorf("the guest has %d MiB after the restart", mib)
	}
	s.expectDisk("kept")
	s.cli("group", "delete", "app", "--stop")
	for _, h := range s.lab.Hosts {
		if domains := s.virsh(h, "list", "--all", "--name"); domains != "" || len(s.images(h, "*")) > 0 {
			t.Errorf("%s still has %q and %v", h.Name, domains, s.images(h, "*"))
		}
	}
}
