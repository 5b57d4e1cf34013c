package rpc

import (
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/culprit"
	"github.com/forestall/forestall/internal/host/mounts"
)

// hideHostCulprits removes the culprits and the names that may belong to other groups from the alert summaries in m.
func hideHostCulprits(m proto.Message) {
	cut := func(text string) string {
		before, _, _ := strings.Cut(text, culprit.OnHost)
		before, _, _ = strings.Cut(before, culprit.Affects)
		return before
	}
	switch m := m.(type) {
	case *forestallpb.Alert:
		m.Summary, m.Current = cut(m.GetSummary()), cut(m.GetCurrent())
	case *forestallpb.Problem:
		m.Headline = cut(m.GetHeadline())
	case *forestallpb.GetStatusResponse:
		for i, text := range m.GetAlerts() {
			m.Alerts[i] = cut(text)
		}
	case *forestallpb.Event:
		m.Message = cut(m.GetMessage())
		if summary, ok := m.GetObject().GetFields()["summary"].GetKind().(*structpb.Value_StringValue); ok {
			summary.StringValue = cut(summary.StringValue)
		}
	}
}

// namesHostMount reports whether m is about one of a node's mount points, which may belong to any group.
func namesHostMount(m proto.Message) bool {
	var series string
	switch m := m.(type) {
	case *forestallpb.Alert:
		if m.GetGroup() == "" {
			_, series, _ = strings.Cut(m.GetSubject(), "/")
		}
	case *forestallpb.WatchedSeries:
		series = m.GetSeries()
	}
	return strings.HasPrefix(series, "host.") && mounts.IsSeries(series)
}
