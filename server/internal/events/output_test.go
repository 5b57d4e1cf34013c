package events

import (
	"encoding/json"
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

func TestEventsLoseQuotedOutputOnly(t *testing.T) {
	object := func(reason, cut string) json.RawMessage {
		b, err := json.Marshal(map[string]any{"a": cut, "index": uint64(1<<63 + 1), "path": `C:\`, "steps": []string{reason, `a "b" c`}})
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	reason := "exited; stderr: " + forestall.QuoteOutput(`"pass\"word"`) + "; restart it"
	in := []forestall.Event{{Message: reason, Object: object(reason, "⟦pass")}}
	want := "exited; stderr: [output hidden]; restart it"
	if got := WithoutOutput(in)[0]; got.Message != want || string(got.Object) != string(object(want, "[output hidden]")) || in[0].Message != reason {
		t.Errorf("got %q and %s", got.Message, got.Object)
	}
}
