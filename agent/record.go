package agent

import (
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/series/recording"
)

// resetDetectors discards what the detectors know about a resource.
func (a *Agent) resetDetectors(id forestall.ResourceID) {
	a.evidence.Forget(id)
	a.recorder.Add(recording.Entry{At: time.Now(), Resource: id, Reset: true})
}

// reportFact sends and records evidence that does not come from the detectors.
func (a *Agent) reportFact(e forestall.Evidence) {
	a.recorder.Add(recording.Entry{At: e.At, Resource: e.Resource, Fact: &e})
	a.outbox.AddEvidence(e)
}
