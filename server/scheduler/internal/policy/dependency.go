package policy

import (
	"fmt"

	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// ClassDependency is the class of a decision to wait for a dependency.
const ClassDependency = "dependency-down"

func awaitsDependency(k *situation.Group) bool {
	return k.In.Status.AwaitedDependency != "" && k.Source != nil && k.Reporting(k.Source) && k.Running(k.Source)
}

func awaitDependency(k *situation.Group) situation.Proposal {
	why := fmt.Sprintf("%s fails while its dependency %s is failing or has only just returned", k.Source.ID, k.In.Status.AwaitedDependency)
	return situation.Proposal{Source: k.Source, Why: why + "; a repair begins if the fault outlasts that"}
}
