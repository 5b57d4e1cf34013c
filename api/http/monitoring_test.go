package http

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/convert"
)

func FuzzAlertmanagerWebhook(f *testing.F) {
	f.Add(`{"version": "4", "alerts": [{"status": "firing", "labels": {"alertname": "\ud800"}, "endsAt": "0001-01-01T00:00:00Z"}]}`)
	f.Add(`{"alerts": [null]}`)
	f.Add(`[{"labels": {}}]`)
	f.Fuzz(func(t *testing.T, body string) {
		req, err := decodeAlerts(strings.NewReader(body))
		if err == nil {
			_, err = proto.Marshal(req)
		}
		if err != nil && convert.Status(err).Code() != codes.InvalidArgument {
			t.Errorf("the client would get a server error: %v", err)
		}
	})
}
