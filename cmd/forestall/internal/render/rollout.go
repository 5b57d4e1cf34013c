package render

import (
	"fmt"

	"github.com/forestall/forestall/api/forestallpb"
)

// RolloutProgress describes how much of its group a rollout has updated. It returns "" for other operations.
func RolloutProgress(o *forestallpb.Operation) string {
	p := o.GetProgress()
	if p == nil {
		return ""
	}
	text := fmt.Sprintf("%d of %d instances updated", p.GetUpdated(), p.GetTotal())
	switch {
	case o.GetEndedAt() != nil:
	case p.GetReverting() != "":
		text += "; returning to the old version: " + p.GetReverting()
	case p.GetPaused():
		text += "; pausing"
	}
	return text
}
