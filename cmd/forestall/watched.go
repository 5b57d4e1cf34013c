package main

import (
	"fmt"
	"io"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

func nodeScore(n *forestallpb.Node) string {
	return format.If(n.GetRisk() != nil, fmt.Sprintf("%.0f", n.GetRisk().GetPercent()))
}

func drawNodeRisk(w io.Writer, n *forestallpb.Node) {
	if n.GetRisk() == nil {
		return
	}
	fmt.Fprintf(w, "\nnode score %s%s\n", nodeScore(n), format.If(n.GetRisk().GetPercent() >= forestall.RiskyNodePercent, "; placement avoids this node"))
	for _, c := range n.GetRisk().GetWhy() {
		fmt.Fprintf(w, "  %3.0f  %s  %s\n", c.GetPercent(), c.GetSignal(), c.GetReason())
	}
}
