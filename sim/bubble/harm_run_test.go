package bubble

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/testkit/claims"
	"github.com/forestall/forestall/internal/testkit/fake"
)

const (
	// incidentTick is the time between two commits of a database.
	incidentTick = 200 * time.Millisecond
	// calmTime is how long clients must be served after the fault before a run ends.
	calmTime = 12 * time.Second
	// drainTime is the default of policy.drain_timeout.
	drainTime = 30 * time.Second
	// longestAftermath ends a run whose clients or hosts do not recover.
	longestAftermath = 2 * time.Minute
)

// incidentOutcome is the result of one run of an incident. Times count from the start of the clients.
type incidentOutcome struct {
	targets
	placement  string
	faults     []time.Duration // start of each repetition
	length     time.Duration
	got        map[forestall.GroupID]experience
	unsafe     []string
	poweredOff []string // by a fence device
	leftOff    []string // at the end
	// The remaining fields are only printed.
	history []string
	log     string
}

// incidentRun plays an incident under one autonomy.
type incidentRun struct {
	*simulatedFleet
	incidentOutcome
	in      incident
	specs   map[forestall.GroupID]*forestall.GroupSpec // with defaults
	started atomic.Bool                                // simulatedFleet is set
	clients context.Context                            // ends with the run
	began   time.Time
	action  forestall.OperationKind // of an operator, or empty
	running sync.WaitGroup          // the clients and the operator

	advised, silenced bool        // an operator carries out the next steps; maintenance suppresses the alerts
	repaired          atomic.Bool // that operator has ended the fault
	followed          []claims.Followed

	// The fleet's network mutex guards these.
	present      map[faultKind]partialFault
	presentSince time.Time            // of the latest fault
	requestedAt  map[string]time.Time // by address
	admitted     map[int][]time.Time  // by PID; see shed
	downloading  int                  // PID of the instance whose worker sends a download
	random       *rand.Rand
}

// startIncident starts the fleet under auto, because observe would start no instance, and then
// sets the autonomy.
func startIncident(t *testing.T, in incident, autonomy forestall.Autonomy) *incidentRun {
	r := &incidentRun{in: in, specs: map[forestall.GroupID]*forestall.GroupSpec{}, present: map[faultKind]partialFault{}, requestedAt: map[string]time.Time{}}
	for _, g := range in.groups {
		r.specs[g.ID] = new(g.WithDefaults())
	}
	r.admitted, r.random = map[int][]time.Time{}, rand.New(rand.NewPCG(in.seed, 82))
	in.agentParts, in.serverParts = r.useRealRouter, r.loseHandshakes
	r.simulatedFleet = startFleet(t, in.layout)
	r.started.Store(true)
	r.world.Impair(r.impairment)
	for deadline := time.Now().Add(restoreBound); r.lacking() != ""; r.pass(time.Second) {
		if time.Now().After(deadline) {
			t.Fatalf("not started: %s", r.lacking())
		}
	}
	r.pass(3 * time.Second)
	for deadline := time.Now().Add(restoreBound); slices.ContainsFunc(in.groups, r.adopting); r.pass(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("not all listed endpoints have been adopted")
		}
	}
	for _, g := range in.groups {
		if manual := autonomy == forestall.Auto && slices.Contains(in.groups[0].DependsOn, g.ID); manual || autonomy != forestall.Auto {
			if g.Policy.Autonomy, g.Policy.AutonomyFor = autonomy, nil; manual {
				g.Policy.Autonomy = forestall.Recommend
			}
			r.Apply(g.GroupSpec)
		}
		for _, i := range r.instances(g.ID) {
			r.placement += fmt.Sprintf("%s on %s (active: %t); ", g.ID, i.Location, i.Active)
		}
	}
	r.targets = r.aim()
	return r
}

// lacking describes an instance or standby that does not exist yet, or returns "".
func (r *incidentRun) lacking() string {
	now := &truth{simulatedFleet: r.simulatedFleet, now: time.Now(), usable: map[string]bool{}}
	for _, p := range r.locations {
		now.usable[p.name] = true
	}
	for id, spec := range r.specs {
		g := groupTruth{truth: now, Workload: r.world.Workload(id), spec: *spec}
		g.spec.Listen = nil // the clients will check the route
		if why := g.lacking(); why != "" {
			return fmt.Sprintf("%s: %s", id, why)
		}
	}
	return ""
}

// adopting reports whether Forestall has yet to take over an endpoint of g. These run from the start, so lacking cannot tell.
func (r *incidentRun) adopting(g groupPlan) bool {
	adopted := slices.DeleteFunc(slices.Clone(r.State().ResourcesOf(g.ID)), func(m forestall.Resource) bool { return m.Phase != forestall.Steady })
	return len(adopted) < len(g.Members())
}

// instances returns a group's instances, sorted by location.
func (r *incidentRun) instances(id forestall.GroupID) []fake.Instance {
	all := r.world.Workload(id).Instances
	slices.SortFunc(all, func(a, b fake.Instance) int {
		return cmp.Or(cmp.Compare(a.Location, b.Location), cmp.Compare(a.ID, b.ID))
	})
	return all
}

// play runs the clients and the faults until the incident is over, but not for longer than limit
// if that is set.
func (r *incidentRun) play(limit time.Duration) incidentOutcome {
	var stop context.CancelFunc
	r.clients, stop = context.WithCancel(r.t.Context())
	defer stop()
	r.began = time.Now()
	var clients []*groupClients
	for _, spec := range r.specs {
		c := &groupClients{incidentRun: r, spec: spec}
		clients = append(clients, c)
		r.running.Go(c.sendRequests)
		r.running.Go(c.keepSession)
		r.running.Go(c.watchStatus)
		if spec.ID == r.groups[0].ID {
			r.running.Go(c.sendOthers)
		}
	}
	drainable := r.drainable()
	r.injectAll()
	r.awaitCalm(clients, drainable, r.began.Add(cmp.Or(limit, time.Since(r.began)+longestAftermath)))
	r.length = time.Since(r.began)
	incidents := map[forestall.GroupID][]*forestallpb.Incident{}
	for id := range r.specs {
		found, _ := r.API.Incidents.GetIncident(r.clients, &forestallpb.GetIncidentRequest{Group: string(id)}) // there may be no leader
		incidents[id] = found.GetIncidents()
	}
	notices, _ := r.API.Notifications.ListNotices(r.clients, &forestallpb.ListNoticesRequest{})
	stop()
	r.running.Wait()
	r.got, r.leftOff = map[forestall.GroupID]experience{}, r.fencedHosts()
	for _, c := range clients {
		w := r.world.Workload(c.spec.ID)
		c.got.kills, c.got.Incidents = w.Kills, incidents[c.spec.ID]
		c.got.Notices = slices.DeleteFunc(slices.Clone(notices.GetNotices()), func(n *forestallpb.Notice) bool {
			return n.GetGroup() != string(c.spec.ID) || n.GetAt().AsTime().Before(r.began)
		})
		for op := range r.State().History(c.spec.ID) {
			c.got.Started = append(c.got.Started, op)
		}
		c.got.Failures, c.got.Silenced = []time.Time{}, r.silenced
		for _, at := range slices.Concat(c.got.failed, c.got.shed, c.got.broken) {
			c.got.Failures = append(c.got.Failures, r.began.Add(at))
		}
		if c.spec.ID == r.groups[0].ID {
			c.got.Followed = r.followed
		}
		r.got[c.spec.ID], r.unsafe = c.got, append(r.unsafe, w.Violations...)
	}
	r.noteOperations()
	return r.incidentOutcome
}

func (r *incidentRun) injectAll() {
	r.pass(4 * time.Second)
	if r.before.kind != "" {
		r.inject(r.before)
		r.pass(settleTime)
	}
	r.pass(r.in.phase)
	for n := range r.in.times {
		if n > 0 {
			r.pass(faultGap)
		}
		if r.fault.kind == longRequest {
			r.awaitRequest(r.fault.at)
		}
		begins := time.Now()
		r.faults = append(r.faults, begins.Sub(r.began))
		if n == 0 && r.action != "" {
			r.running.Go(r.operate)
		}
		if n == 0 && r.advised {
			r.running.Go(r.followAdvice)
		}
		end := r.inject(r.fault)
		for time.Since(begins) < r.in.lasts && !r.repaired.Load() {
			r.pass(min(incidentTick, r.in.lasts-time.Since(begins)))
		}
		if d, ok := r.State().Decision(r.Group(r.groups[0].ID).LastDecision); ok && d.Class != "steady" {
			r.note("decision: %s", d.Reason)
		}
		end()
		r.note("end of the fault")
	}
}

// awaitCalm waits until all clients are served and no host is fenced. If traffic has moved to other
// instances, it also waits for the end of a drain.
func (r *incidentRun) awaitCalm(clients []*groupClients, drainable []int, deadline time.Time) {
	if r.pass(calmTime); !slices.Equal(drainable, r.drainable()) {
		r.pass(min(drainTime, time.Until(deadline)))
	}
	failing := func(c *groupClients) bool { return c.failedWithin(calmTime - resumeTime) }
	for time.Now().Before(deadline) && (slices.ContainsFunc(clients, failing) || len(r.fencedHosts()) > 0) {
		r.pass(time.Second)
	}
}

// drainable returns the active processes of the multi-writer groups.
func (r *incidentRun) drainable() (pids []int) {
	for _, g := range r.groups {
		for _, i := range r.instances(g.ID) {
			if i.Active && g.WriterPolicy == forestall.Multi {
				pids = append(pids, i.PID)
			}
		}
	}
	return pids
}

func (r *incidentRun) fencedHosts() []string {
	return slices.DeleteFunc(r.hosts(), func(h string) bool { return !time.Now().Before(r.named[h].fencedUntil) })
}

func (r *incidentRun) pass(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		time.Sleep(min(incidentTick, time.Until(end)))
		for _, host := range r.powerOffRequests() {
			r.note("%s is powered off by its fence device", host.name)
			host.fencedUntil, r.poweredOff = time.Now().Add(time.Hour), append(r.poweredOff, host.name)
		}
		for _, name := range r.fencedHosts() {
			if os.Remove(filepath.Join(r.fenceDir, name+".on")) == nil {
				r.note("%s is powered on by its fence device", name)
				r.named[name].fencedUntil = time.Time{}
			}
		}
		r.switchPower(false)
		r.world.Write()
	}
}

func (r *incidentRun) note(format string, args ...any) {
	line := fmt.Sprintf("%6.1fs == ", time.Since(r.began).Seconds()) + fmt.Sprintf(format, args...)
	r.history = append(r.history, line)
	r.Cluster.log.add(line)
}

// noteOperations adds the product's own account to the history, for the report of a failure.
func (r *incidentRun) noteOperations() {
	for id := range r.specs {
		for op := range r.State().History(id) {
			if at := op.CreatedAt.Sub(r.began); at > 0 && op.Kind != forestall.Drill {
				r.history = append(r.history, strings.TrimRight(fmt.Sprintf("%6.1fs %s %s>%s %s at %s: %s %s", at.Seconds(), op.Kind, op.Source, op.Destination, op.State, op.Step, op.Reason, op.Error), " "))
			}
		}
	}
	for i, f := range r.followed {
		if i == 0 || f.Step != r.followed[i-1].Step || f.Err != nil {
			r.history = append(r.history, fmt.Sprintf("%6.1fs next step: %s (error: %v)", f.At.Sub(r.began).Seconds(), f.Step, f.Err))
		}
	}
	slices.Sort(r.history)
	if *fleetLog {
		r.incidentOutcome.log = r.Cluster.log.String()
	}
}
