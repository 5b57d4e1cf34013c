package diagnosis

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
)

// shownFor is how long a rollback stays in the diagnosis, unless another rollout begins.
const shownFor = 24 * time.Hour

// rolledBack returns the verdict on the latest rollout, if that was recently rolled back.
func (k *group) rolledBack() (problem.Problem, bool) {
	op := k.State.LatestRollout(k.id)
	if op.State != forestall.Undone || k.Now.Sub(op.EndedAt) > shownFor {
		return problem.Problem{}, false
	}
	return Verdict(op), true
}

// instanceShare begins the error of a rollout. It is the share of one instance's traffic, not of the group's.
var instanceShare = regexp.MustCompile(`^at \d+ %: (fail: )?`)

// Verdict describes a rollout that was rolled back.
func Verdict(op forestall.Operation) problem.Problem {
	why := problem.Lead(instanceShare.ReplaceAllString(op.Error, ""), 2)
	p := problem.Problem{Kind: problem.RolledBack, Subject: release(op), Since: op.EndedAt, Note: why, Detail: op.Error}
	for _, s := range op.Steps {
		if percent, err := strconv.Atoi(strings.TrimPrefix(s.Name, "ramp-")); err == nil {
			p.Share = releaseShare(op, percent)
		}
	}
	if exit := problem.Exit(op.Error); exit != "" {
		p.Note = "the new release " + exit
	}
	for _, c := range op.Checks {
		if c.Result == forestall.Fail {
			p.Name, p.Note = c.Name, fmt.Sprintf("its %s check failed (new: %s; old: %s)", c.Name, c.Canary, c.Baseline)
			break
		}
	}
	return p
}

func release(op forestall.Operation) string {
	if op.Rollout == nil {
		return ""
	}
	return op.Rollout.Artifact
}

// rolloutState describes a running or recently rolled-back rollout in a few words.
func (k *group) rolloutState() string {
	_, undone := k.rolledBack()
	switch p := k.op.Progress; {
	case k.op.Kind != forestall.Rollout && undone:
		return "rolled back"
	case k.op.Kind != forestall.Rollout:
		return ""
	case k.op.State == forestall.Undoing, p != nil && p.Reverting != "":
		return "rolling back"
	case k.awaitsOperator():
		return "paused at " + problem.Percent(releaseShare(k.op, k.op.Weight))
	}
	return "rolling out, at " + problem.Percent(releaseShare(k.op, k.op.Weight))
}

// releaseShare returns the share of the group's traffic that a rollout has given to its release. percent is the
// share of the instance that it is replacing.
func releaseShare(op forestall.Operation, percent int) float64 {
	p := cmp.Or(op.Progress, &forestall.RolloutProgress{})
	return min(1, (float64(p.Updated)+float64(percent)/100)/float64(max(1, p.Total)))
}
