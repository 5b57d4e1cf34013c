package federation

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/alerting"
)

// A datacenter that cannot reach the leader of the federation log has only an outdated copy of
// it. Its own agents still report on the cross-site resources that they run.

// localReports holds what this datacenter's agents last observed of their cross-site resources.
type localReports struct {
	byNode sync.Map // localReport
	epochs sync.Map // Hello.epochs
}

type localReport struct {
	at         time.Time
	stopped    map[forestall.ResourceID]bool
	breakGlass bool // a resource was promoted with break-glass
}

func (l *localReports) note(node forestall.NodeID, observed []*forestallpb.Observed) {
	r := localReport{at: time.Now(), stopped: map[forestall.ResourceID]bool{}}
	for _, o := range observed {
		r.breakGlass = r.breakGlass || o.GetGlass() != nil
		r.stopped[forestall.ResourceID(o.GetResource())] = o.GetRunning() == "no" || o.GetData().GetRole() == string(forestall.RoleStandby)
	}
	if len(observed) > 0 {
		l.byNode.Store(node, r)
	}
}

func (l *localReports) stopped(r forestall.Resource) bool {
	stored, _ := l.byNode.Load(r.Node)
	report, _ := stored.(localReport)
	return time.Since(report.at) <= evidence.TTL && report.stopped[r.ID]
}

// epoch returns the highest epoch of a group that a node knew when it connected. It omits nodes with
// a break-glass promotion, for which an operator must decide in any case.
func (l *localReports) epoch(group forestall.GroupID) (highest uint64) {
	for node, stored := range l.epochs.Range {
		last, _ := l.byNode.Load(node)
		epochs, _ := stored.(map[string]uint64)
		if report, _ := last.(localReport); !report.breakGlass {
			highest = max(highest, epochs[string(group)])
		}
	}
	return highest
}

// isolationAlerts raises GroupDown for the cross-site groups whose active instances are all in
// this datacenter and have stopped, while the federation log cannot do so.
func (p *Participant) isolationAlerts() (all []forestall.Alert) {
	if p.leader().Address != "" {
		return nil
	}
	log := p.State()
	for g := range log.Groups() {
		if why := p.downHere(log, g); why != "" && !p.assumed(g.Spec.ID) {
			all = append(all, forestall.Alert{Name: alerting.GroupDown, Group: g.Spec.ID, Severity: "critical", Summary: fmt.Sprintf(
				"%s is down in %s: %s, and no leader of the federation log is reachable; check whether another datacenter has taken over", g.Spec.ID, p.name(), why)})
		}
	}
	return all
}

func (p *Participant) downHere(log fsm.State, g forestall.Group) string {
	var causes []string
	for _, r := range log.ResourcesOf(g.Spec.ID) {
		_, maintained := log.HoldAt(time.Now(), forestall.Maintenance, r.Group, r.ID)
		switch {
		case !r.IsActive():
		case g.Deleting || maintained || log.DatacenterOf(r.Environment) != p.name():
			return ""
		case p.reports.stopped(r):
			causes = append(causes, fmt.Sprintf("%s has stopped", r.ID))
		case r.Fenceable != "" && !p.local.Agents.Connected(r.Node): // without its agent, the lease expires
			causes = append(causes, fmt.Sprintf("the agent of %s is not reporting", r.ID))
		default:
			return ""
		}
	}
	return strings.Join(causes, "; ")
}
