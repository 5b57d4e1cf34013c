package problem

import (
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// StartCommand returns the command that starts an operation of the given kind manually.
func StartCommand(kind forestall.OperationKind, group forestall.GroupID) string {
	verb := string(kind)
	switch kind {
	case forestall.PreProvision:
		verb = "standby add"
	case forestall.Deprovision:
		verb = "standby remove"
	case forestall.RollingRestart:
		verb = "restart"
	}
	return "forestall group " + verb + " " + string(group)
}

// Recommended returns the operation that d recommends, or "".
func Recommended(d *forestall.Decision) forestall.OperationKind {
	if kind, ok := strings.CutPrefix(d.Class, "recommend-"); ok {
		return forestall.OperationKind(kind)
	}
	return ""
}

// RecommendedCommand returns the command that carries out d, or "" if d is not a recommendation.
func RecommendedCommand(d *forestall.Decision) string {
	switch kind := Recommended(d); kind {
	case "":
		return ""
	case forestall.Rollout: // only the rollout of a changed spec is ever recommended
		return StartCommand(forestall.Restart, d.Group)
	case forestall.Deprovision:
		return StartCommand(kind, d.Group) + " " + string(d.Destination)
	case forestall.PreProvision:
		return StartCommand(kind, d.Group) + Prefixed(" --environment ", string(d.Environment))
	case forestall.Remedy:
		if d.Source == "" {
			return StartCommand(kind, d.Group) + " --signal " + d.Signal + " --node " + string(d.Node)
		}
		return StartCommand(kind, d.Group) + " --signal " + d.Signal + " --from " + string(d.Source)
	default:
		return StartCommand(kind, d.Group)
	}
}
