package bubble

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// The partial faults. An incident can also have some kinds of the availability check.
const (
	slowCPU          faultKind = "slow CPU"
	slowDisk         faultKind = "slow disk"
	slowNetwork      faultKind = "slow network"
	overload         faultKind = "overload that follows the traffic"
	longRequest      faultKind = "long request on the only worker"
	cpuStall         faultKind = "CPU stall"
	diskStall        faultKind = "disk stall"
	outboundLoss     faultKind = "loss of a host's outgoing packets"
	inboundLoss      faultKind = "loss of a host's incoming packets"
	linkLoss         faultKind = "loss of the link between two hosts"
	networkStall     faultKind = "stall of the whole network"
	serverDiskStall  faultKind = "stall of the servers' disks"
	slowServerDisk   faultKind = "slow disks of the servers"
	dependencyErrors faultKind = "shared dependency returns errors"
	dependencyStall  faultKind = "shared dependency stalls"
	guestSwitch      faultKind = "outage of the guests' switch"
	guestUplink      faultKind = "outage of a host's guest uplink"
	clockStep        faultKind = "clock step"
	brokenProbes     faultKind = "probes lose their credentials"
	blockedProber    faultKind = "firewall drops a node's probes"
	agentOutage      faultKind = "agent is down"
)

// incident is a small fleet and a fault that is aimed at its first group. The seed fully
// determines it.
type incident struct {
	layout
	seed uint64
	// before, if set, begins before the fault and is never repaired.
	before  faultKind
	fault   faultKind
	standby bool // aim the fault at a standby
	lasts   time.Duration
	times   int           // of the fault, with faultGap between them
	delay   time.Duration // of a slow instance's responses
	step    time.Duration // of a clock
	phase   time.Duration // shifts the fault against the cluster's timers
	draw    int           // chooses among instances and hosts
}

// faultGap separates the repetitions of a fault.
const faultGap = 6 * time.Second

func (in incident) String() string {
	return fmt.Sprintf("%d × %s for %s (at a standby: %t; delay %s; step %s); already present: %q", in.times, in.fault, in.lasts, in.standby, in.delay, in.step, in.before)
}

// generateBriefIncident returns an incident that ends within about the tolerance.
func generateBriefIncident(seed uint64) incident {
	r := rand.New(rand.NewPCG(seed, 59))
	in := incident{seed: seed, layout: generateSmallLayout(r), times: 1, standby: r.IntN(5) == 0, draw: r.IntN(1 << 16)}
	in.phase = time.Duration(r.IntN(3000)) * time.Millisecond
	in.delay = time.Duration(oneOf(r, 600, 1200, 1600, 2000)) * time.Millisecond
	in.step = oneOf(r, 2*time.Second, 5*time.Second, 30*time.Second, time.Hour, -5*time.Second, -time.Hour)
	g := in.groups[0].GroupSpec
	in.fault = oneOf(r, faultsFor(g)...)
	if r.IntN(5) < 2 {
		in.before = oneOf(r, instanceBreak, instanceHang, hostPower, slowCPU, slowServerDisk, slowNetwork, brokenProbes, blockedProber)
	}
	tolerance := tolerancesOf(g).tolerance
	switch {
	case in.fault == clockStep, in.fault == instanceCrash:
		in.lasts = time.Second
	case in.fault == longRequest:
		in.lasts = secondsBetween(r, 4, 20)
	case slices.Contains([]faultKind{slowCPU, slowDisk, slowNetwork, overload, brokenProbes, blockedProber, guestSwitch, dependencyErrors}, in.fault), r.IntN(3) == 0:
		in.lasts = tolerance + secondsBetween(r, 0, 20)
	default:
		if in.lasts = tolerated(tolerance) * time.Duration(oneOf(r, 3, 5, 8, 10, 10)) / 10; in.lasts <= writerTolerance && in.fault != hostPower {
			in.times = oneOf(r, 1, 1, 2, 3)
		}
	}
	return in
}

// faultsFor lists the faults that can affect a group. Repeated entries are more likely.
func faultsFor(g forestall.GroupSpec) []faultKind {
	all := []faultKind{
		hostIsolation, hostIsolation, outboundLoss, inboundLoss, linkLoss, networkStall, slowNetwork, cpuStall, hostContact, fleetContact,
		serverDiskStall, clockStep, blockedProber, agentOutage, hostPower,
	}
	switch g.Kind {
	case forestall.Database:
		return append(all, slowCPU, slowCPU, slowDisk, overload, overload, diskStall, diskStall, brokenProbes, clockStep, instanceCrash)
	case forestall.VM:
		return append(all, slowCPU, guestSwitch, guestSwitch, guestSwitch, guestUplink, guestUplink)
	case forestall.Network:
		return append(all, brokenProbes, brokenProbes, brokenProbes, brokenProbes)
	default:
		return append(all, slowCPU, overload, overload, longRequest, longRequest, longRequest, dependencyErrors, dependencyStall, dependencyStall, brokenProbes)
	}
}

// generateSmallLayout returns two to four hosts with one to three groups, because the CPU time of
// a scenario grows with both.
func generateSmallLayout(r *rand.Rand) layout {
	shape := oneOf(r, [2]int{2, 1}, [2]int{2, 1}, [2]int{3, 1}, [2]int{2, 2})
	l := layout{environments: []string{"east", "west", "north"}[:shape[0]], hostsEach: shape[1], threeServers: r.IntN(12) == 0, fenced: map[string]bool{}}
	l.powerOnAfter = 5 * time.Second
	devices := r.IntN(4) > 0
	for n := range oneOf(r, 1, 1, 1, 2, 2, 3) {
		g := l.generateGroup(r, n, oneOf(r, "process", "process", "process", "postgres", "postgres", "postgres", "redis", "systemd", "libvirt", "libvirt", "external", "network"))
		if r.IntN(5) == 0 || g.Kind == forestall.VM && r.IntN(2) == 0 {
			g.Policy.OnFailure.Grace = forestall.Duration(oneOf(r, 6, 15, 20) * int(time.Second))
		}
		if g.Kind == forestall.Service && g.WriterPolicy == forestall.Multi && r.IntN(2) == 0 {
			g.Listen.Protocol = forestall.ProtocolHTTP
		}
		if g.Redis != nil { // the simulated servers have no second port
			g.Listen.BackendTLS = forestall.BackendTLSDisable
		}
		l.groups = append(l.groups, g)
	}
	for _, host := range l.hosts() {
		l.fenced[host] = devices
	}
	return l
}
