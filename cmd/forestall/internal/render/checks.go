package render

import (
	"fmt"
	"io"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// Checks draws the results of an operation's canary analysis, if it has any.
func Checks(w io.Writer, o *forestallpb.Operation) {
	var rows [][]string
	for _, c := range o.GetChecks() {
		rows = append(rows, []string{c.GetName(), c.GetResult(), c.GetCanary(), c.GetBaseline()})
	}
	if rows != nil {
		fmt.Fprintln(w)
		format.Table(w, "CHECK RESULT NEW OLD", rows)
		fmt.Fprintln(w)
	}
}
