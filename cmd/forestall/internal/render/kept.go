package render

import (
	"fmt"
	"io"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// KeptFiles draws the files that may have no other copy.
func KeptFiles(w io.Writer, all []*forestallpb.KeptFiles) {
	for _, f := range all {
		action := "to discard"
		if f.GetId() == "" {
			action = "to set aside"
		}
		fmt.Fprintf(w, "\nkept files of %s\n", f.GetResource())
		format.Facts(w, "location", f.GetPath()+" on "+f.GetNode(), "since", format.Ago(f.GetSince()), "reason", f.GetReason(), action, f.GetCommand())
	}
}
