package alerting

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/statetest"
)

func TestChecksumAlertLastsUntilResetOrRemoval(t *testing.T) {
	earlier, later := statetest.Noon.Add(-time.Hour), statetest.Noon.Add(time.Hour)
	for name, tt := range map[string]struct {
		seen         *forestall.ChecksumState
		firing, want string
	}{
		"intact":                            {},
		"first failure":                     {seen: &forestall.ChecksumState{Failed: []string{"a/b"}}, want: "shop-1/a/b"},
		"second database":                   {&forestall.ChecksumState{Failed: []string{"a", "b"}}, "shop-1/b", "shop-1/b shop-1/a"},
		"new leader, lost agent or a crash": {nil, "shop-1/a", "shop-1/a"},
		"earlier reset":                     {&forestall.ChecksumState{ResetAt: earlier}, "shop-1/a", "shop-1/a"},
		"reset of another database":         {&forestall.ChecksumState{Failed: []string{"a/b"}, ResetAt: later}, "shop-1/a/b", "shop-1/a/b"},
		"reset":                             {&forestall.ChecksumState{ResetAt: later}, "shop-1/a", ""},
		"removed":                           {nil, "shop-9/a", ""},
	} {
		commands := statetest.Serving(fsm.PutGroup{Spec: forestall.GroupSpec{
			ID: "shop", Kind: forestall.Database, Driver: "fake", Home: "east", WriterPolicy: forestall.Multi,
		}})
		if tt.firing != "" {
			commands = append(commands, fsm.RaiseAlert{Alert: forestall.Alert{Name: checksumFailure, Group: "shop", Subject: tt.firing}})
		}
		observed := func(forestall.ResourceID) (forestall.Observed, bool) {
			return forestall.Observed{Checksums: tt.seen}, tt.seen != nil
		}
		state := statetest.Build(t, commands...)
		var got []string
		for _, a := range checksumAlerts(state, observed) {
			got = append(got, a.Subject)
		}
		if strings.Join(got, " ") != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
		if tt.firing != "" && len(new(surveyResult).alerts(state)) != 1 {
			t.Errorf("%s: a new leader ends the alert before its first survey", name)
		}
	}
}
