package alerting

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/culprit"
)

// hostAlert returns the alert that stands for a and its equivalents in the other groups of a node.
func hostAlert(a forestall.Alert, node forestall.NodeID) forestall.Alert {
	return forestall.Alert{Name: a.Name, Severity: a.Severity, Node: node, Subject: strings.TrimSuffix(string(node)+"/"+a.Subject, "/")}
}

// failingHost returns the node of the group's active instance with the highest score, if that node
// is its largest risk. Otherwise it returns "".
func (in ruleInput) failingHost(group forestall.GroupID) (node forestall.NodeID) {
	highest := 0
	for _, r := range in.state.ResourcesOf(group) {
		s := in.view.Scores[r.ID]
		if !r.IsActive() || s.Permille <= highest {
			continue
		}
		highest, node = s.Permille, ""
		if len(s.Risks) > 0 && (forestall.BlamesHost(s.Risks[0].Series) || forestall.BlamesHost(s.Risks[0].Alias)) {
			node = r.Node
		}
	}
	return node
}

// byHost replaces the alerts that one host's risk causes in several groups with one alert for that
// host, which lasts until the last of them ends. A group's alert that is already firing continues.
func (in ruleInput) byHost(alerts []forestall.Alert) (out []forestall.Alert) {
	shared := map[string][]forestall.Alert{}
	for _, a := range alerts {
		if node := in.failingHost(a.Group); node == "" {
			out = append(out, a)
		} else {
			key := hostAlert(a, node).Key()
			shared[key] = append(shared[key], a)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(shared)) {
		all, first := shared[key], shared[key][0]
		a := hostAlert(first, in.failingHost(first.Group))
		// An alert without a delay cannot wait to see whether the host's other groups follow.
		othersMayFollow := minDuration(a.Name) == 0 && slices.ContainsFunc(in.state.ResourcesOn(a.Node), func(r forestall.Resource) bool {
			return r.IsActive() && r.Group != first.Group
		})
		if _, held := in.held[key]; len(all) == 1 && !held && !othersMayFollow {
			out = append(out, first)
			continue
		}
		var groups []forestall.GroupID
		for _, own := range all {
			groups = append(groups, own.Group)
		}
		a.Summary = fmt.Sprintf("%s is at risk; to move its groups, run forestall maintenance on node %[1]s --drain", a.Node) +
			fmt.Sprintf("%s%s so far; for %s: %.600s", culprit.Affects, groupNames(groups), first.Group, first.Summary)
		out = append(out, a)
		for _, own := range all {
			if stored, known := in.state.Alert(own.Key()); known && stored.Ended.IsZero() {
				out = append(out, own)
			}
		}
	}
	return out
}

func groupNames(groups []forestall.GroupID) string {
	const named = 5
	var names []string
	for _, id := range groups[:min(len(groups), named)] {
		names = append(names, string(id))
	}
	if more := len(groups) - named; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names, ", "), more)
	}
	return strings.Join(names, ", ")
}
