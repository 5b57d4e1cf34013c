package scheduler

import (
	"fmt"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/protection"
)

func BenchmarkProtectionOf2000Groups(b *testing.B) {
	w, spec := newWorld(b), fixture.Base().Spec
	spec.Standbys[0].When.Always = true // so that each group takes the full planner run
	for i := range 2000 {
		spec.ID = forestall.GroupID(fmt.Sprint("shop", i))
		w.must(fsm.PutGroup{Spec: spec})
	}
	for b.Loop() {
		survey := protection.NewSurvey(w.s, w.v, fixture.Noon)
		for g := range w.s.Groups() {
			survey.Protection(g)
		}
	}
}
