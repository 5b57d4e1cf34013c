package act

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers/fake"
)

// single is order in a group with one writer.
func single(id string, verb forestall.TaskVerb, how forestall.FenceMethod) forestall.Task {
	t := order(id, verb, "r1", 4)
	spec, err := json.Marshal(forestall.GroupSpec{ID: "shop", Driver: "fake", WriterPolicy: forestall.Single})
	if err != nil {
		panic(err)
	}
	t.Spec, t.How, t.Role = spec, how, forestall.RoleWriter
	return t
}

func (b *bench) asked() []string {
	b.l.mu.Lock()
	defer b.l.mu.Unlock()
	return b.l.said
}

func TestAWriterIsMadeOnlyUnderALeaseAndFencedBeforeItIsSaidToBe(t *testing.T) {
	down, slow := errors.New("down"), fake.Outcome{Delay: time.Second}
	for name, c := range map[string]struct {
		task    forestall.Task
		mind    mind
		script  map[forestall.TaskVerb][]fake.Outcome
		asked   []string
		verbs   []string
		ok      bool
		empty   bool
		message string
	}{
		"activation": {
			task:  single("t", forestall.VerbActivate, ""),
			asked: []string{"hold r1 4", "may write", "may write"}, verbs: []string{"activate r1"}, ok: true,
		},
		"restart of the writer": {
			task:  single("t", forestall.VerbRestart, ""),
			asked: []string{"hold r1 4", "may write", "may write"}, verbs: []string{"restart r1"}, ok: true,
		},
		"no more promises": {
			task: single("t", forestall.VerbWithhold, ""), mind: mind{bound: time.Second},
			asked: []string{"withhold 4", "withhold 4"}, ok: true,
		},
		"making a standby asks for nothing": {
			task: single("t", forestall.VerbProvision, ""), verbs: []string{"provision r1"}, ok: true,
		},
		"refused": {
			task: single("t", forestall.VerbActivate, ""), mind: mind{refuse: forestall.ErrRefused},
			asked: []string{"hold r1 4"}, message: "acquire the lease",
		},
		"void before": {
			task: single("t", forestall.VerbActivate, ""), mind: mind{void: true},
			asked: []string{"hold r1 4", "may write"}, message: "does not let r1 write",
		},
		"failed: the lease stays": {
			task:   single("t", forestall.VerbActivate, ""),
			script: map[forestall.TaskVerb][]fake.Outcome{forestall.VerbActivate: {{Err: down}}},
			asked:  []string{"hold r1 4", "may write"}, verbs: []string{"activate r1"}, message: "down",
		},
		"graceful fence": {
			task:  single("t", forestall.VerbFence, forestall.FenceGraceful),
			asked: []string{"drop 4"}, verbs: []string{"fence r1"}, ok: true, empty: true,
		},
		"graceful fence that fails burns nothing": {
			task:   single("t", forestall.VerbFence, forestall.FenceGraceful),
			script: map[forestall.TaskVerb][]fake.Outcome{forestall.VerbFence: {{Err: down}}},
			verbs:  []string{"fence r1"}, message: "down",
		},
		"fence at once that the driver cannot do is done by the guardian, and looked at": {
			task:   single("t", forestall.VerbFence, forestall.FenceImmediate),
			script: map[forestall.TaskVerb][]fake.Outcome{forestall.VerbFence: {{Err: down}}},
			asked:  []string{"drop 4"}, verbs: []string{"fence r1", "fence r1"}, ok: true, empty: true,
		},
		"fence whose epoch is not burned proves nothing": {
			task: single("t", forestall.VerbFence, forestall.FenceGraceful), mind: mind{stuck: down},
			asked: []string{"drop 4"}, verbs: []string{"fence r1"}, message: "down",
		},
		"release": {
			task: single("t", forestall.VerbRelease, ""), asked: []string{"release r1 4"}, ok: true,
		},
		"release of what is guarded still is none": {
			task: single("t", forestall.VerbRelease, ""), mind: mind{stuck: down}, asked: []string{"release r1 4"}, message: "down",
		},
		"slow activation": {
			task: single("t", forestall.VerbActivate, ""), script: map[forestall.TaskVerb][]fake.Outcome{forestall.VerbActivate: {slow}},
			asked: []string{"hold r1 4", "may write", "may write"}, verbs: []string{"activate r1"}, ok: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			story(t, func(t *testing.T, b *bench) {
				b.l.mind = c.mind
				for v, o := range c.script {
					b.d.Next(v, o...)
				}
				b.submit(t, c.task)
				time.Sleep(5 * time.Second)
				synctest.Wait()
				got := b.result("t")
				if len(got) != 1 || got[0].OK != c.ok || got[0].Empty != c.empty || !strings.Contains(got[0].Message, c.message) {
					t.Errorf("result %+v", got)
				}
				if diff := cmp.Diff(c.asked, b.asked()); diff != "" {
					t.Error("asked", diff)
				}
				if diff := cmp.Diff(c.verbs, b.verbs()); diff != "" {
					t.Error("done", diff)
				}
			})
		})
	}
}

func TestAuthorityThatIsLostDuringAnActivationFencesAtOnce(t *testing.T) {
	for name, lose := range map[string]func(*leases){
		"the lease ends":       func(l *leases) { l.lose(errors.New("lost")) },
		"the guardian says no": func(l *leases) { l.void = true },
	} {
		t.Run(name, func(t *testing.T) {
			story(t, func(t *testing.T, b *bench) {
				b.d.Next(forestall.VerbActivate, fake.Outcome{Delay: time.Second})
				b.submit(t, single("t", forestall.VerbActivate, ""))
				time.Sleep(500 * time.Millisecond)
				b.l.mu.Lock()
				lose(b.l)
				b.l.mu.Unlock()
				time.Sleep(time.Second)
				synctest.Wait()
				got := b.result("t")
				if len(got) != 1 || got[0].OK || !got[0].Empty || !strings.Contains(got[0].Message, "epoch 4 was lost while r1 was being promoted") {
					t.Errorf("result %+v", got)
				}
				if got[0].Refused {
					t.Errorf("it says that it was not tried: %+v", got[0])
				}
				if diff := cmp.Diff([]string{"activate r1", "fence r1"}, b.verbs()); diff != "" {
					t.Error(diff)
				}
				if said := b.asked(); said[len(said)-1] != "drop 4" || b.d.Serving("r1") {
					t.Errorf("asked %q, serving %v", said, b.d.Serving("r1"))
				}
			})
		})
	}
}

func TestAFenceThatSupersedesAnActivationTakesItsTurnAndTheLeaseWithIt(t *testing.T) {
	story(t, func(t *testing.T, b *bench) {
		b.d.Next(forestall.VerbActivate, fake.Outcome{Delay: time.Hour})
		b.submit(t, single("a", forestall.VerbActivate, ""))
		synctest.Wait()
		b.submit(t, single("f", forestall.VerbFence, forestall.FenceImmediate))
		synctest.Wait()
		if got := b.result("a"); len(got) != 1 || got[0].OK || !strings.HasPrefix(got[0].Message, "superseded by fence f") {
			t.Errorf("activation: %+v", got)
		}
		if diff := cmp.Diff([]string{"hold r1 4", "may write", "drop 4"}, b.asked()); diff != "" {
			t.Error(diff)
		}
		if got := b.result("f"); len(got) != 1 || !got[0].OK || !got[0].Empty {
			t.Errorf("fence: %+v", got)
		}
	})
}
