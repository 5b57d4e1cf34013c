package bubble

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/testkit/fake"
	"github.com/forestall/forestall/internal/testkit/memnet"
	"github.com/forestall/forestall/server"
)

const (
	// clientLocation is where the clients and the operator are. No fault hits it.
	clientLocation = "operator"
	hostBootTime   = 5 * time.Second
	// fencedFor is how long a host stays off after a fence device has switched it off.
	fencedFor = 40 * time.Second
)

// location is a simulated machine: an agent's host, a server, or an environment's endpoints
// that have no agent.
type location struct {
	name, environment string
	agent             *Agent
	server            *Server
	fenceDevice       bool

	// The number of active faults of each kind at this location.
	unpowered, isolated, noContact int
	muted, deaf                    int           // faults that drop only its outgoing or incoming packets
	lag                            time.Duration // added to the delay of its links
	fencedUntil                    time.Time
	poweredSince                   time.Time // zero while it has no power
	running                        bool      // it has power and has booted
	stopping                       sync.WaitGroup
}

// simulatedFleet is a test cluster whose hosts, power and network are simulated according to a
// layout. Only the test's goroutine changes it.
type simulatedFleet struct {
	*Cluster
	layout
	world     *fake.World
	locations []*location
	named     map[string]*location
	slots     int
	fenceDir  string

	network                 sync.RWMutex   // guards the locations' counters and the fields below, which reaches reads concurrently
	isolatedSites, darkSite map[string]int // by environment
	cutLink                 [2]*location
}

// memoryDir returns a temporary directory on which fsync costs nothing, if the system has one.
func memoryDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "forestall-bubble-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// startFleet starts the servers and agents, and applies the groups.
func startFleet(t *testing.T, l layout) *simulatedFleet {
	dir := memoryDir(t)
	f := &simulatedFleet{layout: l, named: map[string]*location{}, fenceDir: filepath.Join(dir, "fence"), isolatedSites: map[string]int{}, darkSite: map[string]int{}}
	f.world, f.slots = fake.NewWorld(f.reaches), max(8, 6*len(l.groups)/l.hostsEach)
	f.world.SetReporting(f.reportsToLeader)
	f.add(clientLocation, clientLocation)
	for i, env := range []string{"control", "east", "west"} {
		if i == 0 || l.threeServers {
			f.add(fmt.Sprint("s", i+1), env)
		}
	}
	fenceAgent, err := filepath.Abs("testdata/fence_simulated")
	if err = errors.Join(err, os.MkdirAll(filepath.Join(f.fenceDir, "requests"), 0o700)); err != nil {
		t.Fatal(err)
	}
	var devices []server.FenceDevice
	for _, env := range l.environments {
		f.add(applianceOf(env), env)
		for i := range l.hostsEach {
			host := f.add(hostName(env, i), env)
			if host.fenceDevice = l.fenced[host.name]; host.fenceDevice {
				devices = append(devices, server.FenceDevice{Node: forestall.NodeID(host.name), Agent: fenceAgent, PowerOnAfter: forestall.Duration(l.powerOnAfter), Options: map[string]string{"dir": f.fenceDir, "plug": host.name}})
			}
		}
	}
	f.Cluster = New(t, Config{World: f.world, Dir: dir, OneServer: !l.threeServers, AgentParts: l.agentParts, Parts: l.serverParts, Server: func(s *server.Config) { s.Fencing = devices }})
	t.Cleanup(func() {
		for _, p := range f.locations {
			p.stopping.Wait()
		}
		f.Net.Shape(func(_, _ string) memnet.Link { return memnet.Link{} })
	})
	for _, s := range f.Servers {
		f.named[string(s.ID)].server = s
		s.Start()
	}
	f.Dial()
	f.Until(20*time.Second, "a leader", func() bool { return f.Leader() != nil })
	f.startAgents()
	f.applyGroups()
	return f
}

func (f *simulatedFleet) add(name, environment string) *location {
	p := &location{name: name, environment: environment, poweredSince: time.Now(), running: true}
	f.locations, f.named[name] = append(f.locations, p), p
	return p
}

func (f *simulatedFleet) startAgents() {
	for _, env := range f.environments {
		Call(f.Cluster, f.API.ApplyEnvironment, &forestallpb.ApplyEnvironmentRequest{Environment: &forestallpb.Environment{Id: env, FailureDomain: []string{env}}})
		for i := range f.hostsEach {
			a := f.Agent(forestall.NodeID(hostName(env, i)), f.Token("agent", env))
			a.Config.Slots, a.Config.Smartctl = cmp.Or(f.slotsOf[string(a.Node)], f.slots), "off"
			f.named[string(a.Node)].agent = a
			a.Start()
		}
	}
	f.Until(20*time.Second, "all agents", func() bool { return f.Connected() == len(f.Agents) })
}

func (f *simulatedFleet) applyGroups() {
	dependenciesFirst := func(a, b groupPlan) int { return min(len(a.DependsOn), 1) - min(len(b.DependsOn), 1) }
	for _, g := range slices.SortedStableFunc(slices.Values(f.groups), dependenciesFirst) {
		for i, m := range g.Members() {
			if m.Host == "" {
				m.Host = f.named[g.locations[i]].agent.Config.Address
			}
			f.world.Install(g.WithDefaults(), m, g.locations[i], m.Host+":"+m.Port)
		}
		f.Apply(g.GroupSpec)
	}
}

// reaches reports whether the network connects two locations, whether or not they are powered
// on.
func (f *simulatedFleet) reaches(from, to string) bool {
	return f.delivers(from, to) && f.delivers(to, from)
}

// delivers is like reaches, for one direction.
func (f *simulatedFleet) delivers(from, to string) bool {
	f.network.RLock()
	defer f.network.RUnlock()
	a, b := f.named[from], f.named[to]
	switch {
	case a == b:
		return true
	case a.isolated+b.isolated > 0, a.server != nil && b.noContact > 0, b.server != nil && a.noContact > 0:
		return false
	case a.muted+b.deaf > 0, f.cutLink == [2]*location{a, b}, f.cutLink == [2]*location{b, a}:
		return false
	}
	return a.environment == b.environment || f.isolatedSites[a.environment]+f.isolatedSites[b.environment] == 0
}

// alter changes the fault counters and applies the result to the network and the hosts.
func (f *simulatedFleet) alter(change func()) {
	f.network.Lock()
	change()
	f.network.Unlock()
	f.switchPower(true)
}

// switchPower stops the locations that have lost power, and starts those that have booted.
func (f *simulatedFleet) switchPower(changed bool) {
	now := time.Now()
	var switched []*location
	for _, p := range f.locations {
		powered := p.unpowered+f.darkSite[p.environment] == 0 && !now.Before(p.fencedUntil)
		if powered == p.poweredSince.IsZero() {
			if changed, p.poweredSince = true, now; !powered {
				p.poweredSince = time.Time{}
			}
		}
		if runs := powered && (p.running || now.Sub(p.poweredSince) >= hostBootTime); runs != p.running {
			changed, p.running, switched = true, runs, append(switched, p)
		}
	}
	if !changed {
		return
	}
	f.Net.Shape(func(from, to string) memnet.Link {
		a, b := f.named[from], f.named[to]
		return memnet.Link{Delay: time.Millisecond + a.lag + b.lag, Cut: !a.running || !b.running || !f.delivers(from, to)}
	})
	for _, p := range switched {
		f.world.SetPower(p.name, p.running)
	}
	for _, p := range switched {
		p.stopping.Wait()
		switch {
		case p.agent != nil && p.running:
			p.agent.Start()
		case p.agent != nil:
			p.stopping.Go(func() { p.agent.Crash(false) })
		case p.server != nil && p.running:
			p.server.Start()
		case p.server != nil:
			p.stopping.Go(func() { p.server.Crash(true) })
		}
	}
	for _, p := range f.locations {
		if p.fenceDevice {
			f.setFlag(p.name+".off", p.poweredSince.IsZero())
			f.setFlag(p.name+".unreachable", !f.canPowerOff(p))
		}
	}
}

// canPowerOff reports whether host p has a fence device that responds. A fence device has its
// own power supply and network port, but is unreachable if its whole environment loses power
// or is isolated.
func (f *simulatedFleet) canPowerOff(p *location) bool {
	return p.fenceDevice && f.darkSite[p.environment]+f.isolatedSites[p.environment] == 0
}

// setFlag creates or removes a file that the fence agent reads.
func (f *simulatedFleet) setFlag(name string, set bool) {
	path := filepath.Join(f.fenceDir, name)
	if set {
		f.must(os.WriteFile(path, nil, 0o600))
	} else if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		f.must(err)
	}
}

// powerOffRequests returns the hosts that the fence agent was told to switch off since the last call.
func (f *simulatedFleet) powerOffRequests() (hosts []*location) {
	requests, err := os.ReadDir(filepath.Join(f.fenceDir, "requests"))
	f.must(err)
	for _, r := range requests {
		f.setFlag(filepath.Join("requests", r.Name()), false)
		hosts = append(hosts, f.named[r.Name()])
	}
	return hosts
}

// usable reports whether clients can reach a location.
func (f *simulatedFleet) usable(p *location) bool {
	return p.running && f.reaches(clientLocation, p.name)
}

// reportsToLeader reports whether a host is managed, and a running server that it reaches has been elected.
func (f *simulatedFleet) reportsToLeader(host string) bool {
	s := f.Leader()
	return s != nil && f.named[string(s.ID)].running && f.reaches(host, string(s.ID)) && f.managed(f.named[host])
}

// managed reports whether p is a host that clients can reach, and whose agent reaches a
// majority of the servers.
func (f *simulatedFleet) managed(p *location) bool {
	if p.agent == nil || !f.usable(p) {
		return false
	}
	reached := 0
	for _, s := range f.Servers {
		if f.named[string(s.ID)].running && f.reaches(p.name, string(s.ID)) {
			reached++
		}
	}
	return 2*reached > len(f.Servers)
}
