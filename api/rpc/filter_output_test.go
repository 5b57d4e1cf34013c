package rpc

import (
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

func TestOutputNeedsTheOperatorRoleOfItsGroup(t *testing.T) {
	response := &forestallpb.ListResourcesResponse{Resources: []*forestallpb.Resource{
		{Group: "shop", Reason: "stderr: " + forestall.QuoteOutput("shop-key")},
		{Group: "bank", Reason: "stderr: " + forestall.QuoteOutput("bank-key")},
	}}
	team := &forestall.AccessScope{Roles: []forestall.RoleBinding{{Role: "viewer"}, {Role: "operator", Groups: []string{"shop"}}}}
	for want, caller := range map[string]Caller{
		"shop-key bank-key": {Role: RoleOperator, Access: Operator},
		"shop-key":          {Role: RoleOperator, Access: Operator, Scope: team},
		"":                  {Role: RoleOperator, Access: Viewer},
	} {
		m, _, err := view{caller, stateWithAnyGroup{}}.filter(response)
		var keys []string
		for _, r := range m.(*forestallpb.ListResourcesResponse).GetResources() {
			if key := r.GetGroup() + "-key"; strings.Contains(r.GetReason(), key) {
				keys = append(keys, key)
			}
		}
		if got := strings.Join(keys, " "); err != nil || got != want {
			t.Errorf("%+v reads %q, want %q: %v", caller, got, want, err)
		}
	}
}

func TestAuditedChangesAreRedacted(t *testing.T) {
	got := groupChanges(&forestallpb.ApplyGroupResponse{Changes: []*forestallpb.SpecChange{
		{Field: "policy.autonomy", From: "auto", To: "observe"},
		{Field: "process.env.DB.URL", To: "postgres://app:key@db"},
		{Field: "process.command", From: `["shop"]`, To: `["shop" "--password=key"]`},
		{Field: "probes[0].http.path", From: "/health?token=key"},
	}})
	want := "policy.autonomy: auto -> observe; process.env.DB.URL: unset -> [redacted]; process.command: [redacted] -> [redacted]; probes[0].http.path: /health?[redacted] -> unset"
	if got != want {
		t.Errorf("got %s", got)
	}
}
