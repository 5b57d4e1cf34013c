// Package hardening gives the groups and nodes from earlier releases the safe defaults of new ones, as soon as
// nothing depends on the former ones. Until then, an alert names what does (docs/adr/0391).
package hardening

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/internal/spec/discovered"
	"github.com/forestall/forestall/server/fsm"
)

const (
	recordKey = "hardening"
	// reviewEvery is the pause between rounds, for each nodesPerPause nodes.
	reviewEvery   = time.Minute
	nodesPerPause = 100
	askWithin     = 10 * time.Second
)

// Log is the datacenter's replicated log.
type Log interface {
	State() fsm.State
	Commit(ctx context.Context, actor string, commands ...fsm.Command) error
	PutSecurity(ctx context.Context, w rpc.Write, record fsm.SecurityRecord, value any, event, message string) error
}

// Leader runs on the leader of a datacenter.
type Leader struct {
	Raft Log
	// CrossSite returns the state of the federation log.
	CrossSite func() fsm.State
	// Ask sends a query to each node's agent.
	Ask func(context.Context, fsm.State, []forestall.Node, discovered.Query) []discovered.Host
	Log *slog.Logger

	enforcing map[forestall.NodeID]string // the instance IDs of the nodes that need no further review
}

// record is what a later leader needs to continue.
type record struct {
	// Dependents has the summary of each alert, by subject.
	Dependents map[string]string `json:"dependents,omitempty"`
	// Quiet has the time since which no router has seen a client without TLS, by group.
	Quiet map[forestall.GroupID]time.Time `json:"quiet,omitempty"`
}

func recordOf(s fsm.State) (r record) {
	_ = json.Unmarshal(s.SecurityRecord(recordKey).Value, &r) // there is none at first, and after a restore
	return r
}

// round is one review of all groups and nodes.
type round struct {
	*Leader
	state        fsm.State
	before, next record
	routers      map[forestall.NodeID]*discovered.Reviewed // see routerReport
}

// Run reviews the groups and nodes until ctx ends.
func (l *Leader) Run(ctx context.Context) {
	l.enforcing = map[forestall.NodeID]string{}
	for pause := reviewEvery; backoff.Sleep(ctx, pause); {
		s := l.Raft.State()
		if pause = reviewEvery * time.Duration(1+len(slices.Collect(s.Nodes()))/nodesPerPause); !s.Has(fsm.SafeDefaults) {
			continue
		}
		r := round{Leader: l, state: s, before: recordOf(s), next: record{Dependents: map[string]string{}, Quiet: map[forestall.GroupID]time.Time{}}}
		r.reviewNodes(ctx)
		r.reviewGroups(ctx)
		if maps.Equal(r.before.Dependents, r.next.Dependents) && maps.EqualFunc(r.before.Quiet, r.next.Quiet, time.Time.Equal) {
			continue
		}
		w := rpc.Write{Caller: rpc.Caller{Name: fsm.ActorLeader}}
		if err := l.Raft.PutSecurity(ctx, w, s.SecurityRecord(recordKey), r.next, "", ""); err != nil && ctx.Err() == nil {
			l.Log.Warn("failed to record what depends on former defaults", "err", err)
		}
	}
}

// ask sends q to the nodes. The result has only the agents that have reviewed it.
func (r *round) ask(ctx context.Context, nodes []forestall.Node, q discovered.Query) []discovered.Host {
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	return slices.DeleteFunc(r.Ask(ctx, r.state, nodes, q), func(h discovered.Host) bool { return h.Reviewed == nil })
}

// postpone keeps the alert about a subject that could not be reviewed.
func (r *round) postpone(subject string) {
	if summary, known := r.before.Dependents[subject]; known {
		r.next.Dependents[subject] = summary
	}
}

// Alerts names what depends on a former default.
func Alerts(s fsm.State) (alerts []forestall.Alert) {
	if !s.Has(fsm.SafeDefaults) {
		return nil
	}
	dependents := recordOf(s).Dependents
	for g := range s.Groups() {
		problems := discovered.OpenChoices(g.Spec)
		if summary := dependents[groupSubject(g)]; summary != "" && pendingStep(g.Spec) != nil {
			problems = append(problems, summary)
		}
		if len(problems) > 0 && !g.Deleting {
			alerts = append(alerts, forestall.InsecureDefault(groupSubject(g), groupSubject(g)+": "+strings.Join(problems, ". Also, ")))
		}
	}
	for n := range s.Nodes() {
		if summary := dependents[nodeSubject(n)]; summary != "" {
			alerts = append(alerts, forestall.InsecureDefault(nodeSubject(n), summary))
		}
	}
	return alerts
}

func groupSubject(g forestall.Group) string { return "group " + string(g.Spec.ID) }
func nodeSubject(n forestall.Node) string   { return "node " + string(n.ID) }
