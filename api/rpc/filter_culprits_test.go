package rpc

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/culprit"
)

type stateWithAnyGroup struct{ State }

func (stateWithAnyGroup) Group(forestall.GroupID) (forestall.Group, bool) {
	return forestall.Group{}, true
}

func TestLimitedRoleSeesNoPathsOfOthers(t *testing.T) {
	const summary = "full. Culprits: file /own" + culprit.OnHost + "file /secret"
	scope := &forestall.AccessScope{Roles: []forestall.RoleBinding{{Role: string(Viewer), Groups: []string{"shop"}}}}
	for _, m := range []proto.Message{
		&forestallpb.GetStatusResponse{Alerts: []string{summary, "/secret"}, AlertList: []*forestallpb.Alert{{Summary: summary}, {Subject: "n1/host.disk.used /secret"}}},
		&forestallpb.GetNodeResponse{Watched: []*forestallpb.WatchedSeries{{Series: "host.disk.used /secret"}, {Series: "disk.used /own"}}},
		&forestallpb.ListEventsResponse{Events: []*forestallpb.Event{{
			Group: "shop", Message: summary, Object: &structpb.Struct{Fields: map[string]*structpb.Value{"summary": structpb.NewStringValue(summary)}},
		}}},
	} {
		for _, scope := range []*forestall.AccessScope{nil, scope} {
			got, _, err := view{Caller{Name: "team", Role: RoleOperator, Access: Viewer, Scope: scope}, stateWithAnyGroup{}}.filter(m)
			if text := fmt.Sprint(got); err != nil || strings.Contains(text, "/secret") != (scope == nil) || !strings.Contains(text, "/own") {
				t.Errorf("scope %v: %s: %v", scope, text, err)
			}
		}
	}
}

func TestAlertOfAHostHidesItsGroups(t *testing.T) {
	alert := &forestallpb.Alert{Summary: "s1 is at risk" + culprit.Affects + "secret"}
	if hideHostCulprits(alert); alert.GetSummary() != "s1 is at risk" {
		t.Errorf("got %q", alert.GetSummary())
	}
}

func TestCurrentSummariesHideTheCulpritsOfOtherGroups(t *testing.T) {
	const summary = "full" + culprit.OnHost + "file /secret"
	alert, found := &forestallpb.Alert{Current: summary}, &forestallpb.Problem{Headline: summary}
	hideHostCulprits(alert)
	hideHostCulprits(found)
	if alert.GetCurrent() != "full" || found.GetHeadline() != "full" {
		t.Errorf("got %q and %q", alert.GetCurrent(), found.GetHeadline())
	}
}
