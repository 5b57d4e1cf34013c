package leave

import (
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestallpb"
)

func TestOnlyTheLoginFromJoinIsRevoked(t *testing.T) {
	long := strings.Repeat("a", 63)
	tokens := []*forestallpb.JoinToken{
		{Id: "0a1b", Role: "agent", CreatedBy: "host s2"},
		{Id: "root-s2", Role: "admin", CreatedBy: "host s2"},
		{Id: "root-s3", Role: "revoked", CreatedBy: "host s3"},
		{Id: "root-e1", Role: "admin", CreatedBy: "admin"},
		{Id: "root-" + long[:58], Role: "admin", CreatedBy: "host " + long},
	}
	for host, want := range map[string]string{"s2": "root-s2", "s3": "", "e1": "", long: "root-" + long[:58]} {
		if got := loginOf(tokens, host); got != want {
			t.Errorf("host %s: got %q, want %q", host, got, want)
		}
	}
}
