package rpc

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// secretState has secrets for every group, also for those that do not exist.
type secretState struct{ siteState }

func (secretState) HasSecrets(forestall.GroupID) bool { return true }
func (secretState) DatacenterName() string            { return "c1" }

func (secretState) Environment(forestall.EnvironmentID) (forestall.Environment, bool) {
	return forestall.Environment{}, true
}

func TestLimitedRoleReachesOnlyItsOwnSecrets(t *testing.T) {
	s := secretState{siteState{groups: map[forestall.GroupID]forestall.Group{
		"shop": {Spec: forestall.GroupSpec{ID: "shop", Home: "east"}}, "bank": {Spec: forestall.GroupSpec{ID: "bank", Home: "west"}},
	}}}
	byGroup := forestall.RoleBinding{Role: string(Operator), Groups: []string{"shop", "released"}}
	byEnvironment := forestall.RoleBinding{Role: string(Operator), Environments: []string{"east"}}
	for _, test := range []struct {
		role    forestall.RoleBinding
		group   string
		allowed bool
	}{
		{byGroup, "shop", true},
		{byGroup, "released", true},
		{byGroup, "bank", false},
		{byEnvironment, "shop", true},
		{byEnvironment, "released", false},
		{byEnvironment, "bank", false},
		{forestall.RoleBinding{Role: string(Viewer), Groups: []string{"shop"}}, "shop", false},
	} {
		caller := Caller{Name: "team", Scope: &forestall.AccessScope{Roles: []forestall.RoleBinding{test.role}}}
		for _, req := range []proto.Message{
			&forestallpb.RevealSecretRequest{Group: test.group}, &forestallpb.RotateSecretRequest{Group: test.group},
			&forestallpb.CreateSecretRequest{Group: test.group}, &forestallpb.DeleteSecretRequest{Group: test.group},
			&forestallpb.ApplyGroupRequest{Spec: &forestallpb.GroupSpec{Id: test.group, Home: "east"}},
		} {
			if err := checkScope(caller, Operator, s, "/Method", req); (err == nil) != test.allowed {
				t.Errorf("%+v: %T for %s: %v", test.role, req, test.group, err)
			}
		}
	}
}
