// Package prober schedules the health probes that an assignment gives to a node, for both
// local and remote resources, and reports their results as evidence.
package prober

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/workers"
	"github.com/forestall/forestall/agent/recording"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/probes"
)

// maxProbes bounds the probes of one agent. The leader spreads them over the nodes, so only a
// misconfiguration approaches it.
const maxProbes = 1000

// maxConcurrent bounds the probes in progress. Even if all of maxProbes run into a timeout of
// 1 s, each still runs once within the evidence TTL of 5 s.
const maxConcurrent = 256

// Config configures a Prober.
type Config struct {
	Address string // the node's host name or IP address
	Cluster string
	// CAFile has the CAs that verify the certificates of databases.
	CAFile string
	Probes map[string]probes.Probe // by type
	// Resolve, if set, replaces the references to generated secrets in a spec with paths.
	Resolve func(forestall.GroupSpec) forestall.GroupSpec
	// Permit returns an error if the node forbids a probe.
	Permit func(forestall.GroupSpec, forestall.ProbeSpec) error
	// Pipeline turns results into evidence, which is passed to Report.
	Pipeline *evidence.Pipeline
	Report   func(...forestall.Evidence)
	Recorder *recording.Directory // nil if nothing is recorded
	Log      *slog.Logger
	Metrics  prometheus.Registerer
	// CertificateChanged, if set, is called when the result of Handshakes has changed. It must not block.
	CertificateChanged func()
}

// Prober runs one goroutine for each probe of each resource.
type Prober struct {
	cfg        Config
	running    workers.Set[job]
	batches    batches
	slots      chan struct{} // a semaphore for probes in progress
	verdicts   *prometheus.CounterVec
	certExpiry *prometheus.GaugeVec

	observed     sync.Map // for each *expiry.Observer, a Handshake that names its probe
	failOnExpiry atomic.Pointer[[]string]
}

// New returns a Prober that runs no probes yet.
func New(cfg Config) *Prober {
	pr := &Prober{cfg: cfg, slots: make(chan struct{}, maxConcurrent)}
	pr.verdicts = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "forestall_probes_total", Help: "Number of probes run from this node, by verdict.",
	}, []string{"verdict"})
	pr.certExpiry = prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "forestall_probe_certificate_end_timestamp_seconds", Help: "Unix time at which the first certificate in a probed TLS chain expires.",
	}, []string{"group", "resource", "probe"})
	cfg.Metrics.MustRegister(pr.verdicts, pr.certExpiry)
	return pr
}

// Apply starts and stops probes to match an assignment. They run until ctx ends.
func (pr *Prober) Apply(ctx context.Context, next *assignment.Assignment) {
	pr.running.Reconcile(ctx, jobsOf(next), job.same, pr.probe)
}

// Stop stops all probes and waits for them.
func (pr *Prober) Stop() { pr.running.Stop() }

// job is one probe of one resource from this node.
type job struct {
	Resource forestall.ResourceID
	Group    forestall.GroupID
	Address  string
	Probe    forestall.ProbeSpec
	Spec     forestall.GroupSpec
	Own      bool
	// Silent is true if the probe only fetches a certificate, and yields no evidence.
	Silent bool

	// CrossSite is the resource's environment if its group is cross-site.
	CrossSite forestall.EnvironmentID
	// Datacenter is this node's, if the assignment names it.
	Datacenter string

	encoded []byte // Spec as received, which determines Probe
}

// same compares two probes that have the same resource and name.
func (p job) same(o job) bool {
	return p.Address == o.Address && p.Own == o.Own && p.CrossSite == o.CrossSite && p.Datacenter == o.Datacenter && bytes.Equal(p.encoded, o.encoded)
}

// jobsOf returns the probes that an assignment gives to this node, by resource and probe name.
func jobsOf(a *assignment.Assignment) map[string]job {
	out := map[string]job{}
	for _, as := range a.Resources {
		r := as.Resource
		if p, needed := backendProbe(as); needed {
			out[string(r.ID)] = job{Resource: r.ID, Group: r.Group, Address: r.Address, Probe: p, Spec: as.Spec, Own: true, Silent: true, encoded: as.EncodedSpec()}
		}
		for _, p := range probes.Select(as.Spec, r, as.Own) {
			if len(out) >= maxProbes && !as.Own { // substituting for lost nodes must not displace the node's own probes
				continue
			}
			out[string(r.ID)+" "+p.Name] = job{
				Resource: r.ID, Group: r.Group, Address: r.Address, Probe: p, Spec: as.Spec, Own: as.Own, encoded: as.EncodedSpec(),
				CrossSite: a.CrossSiteEnvironment(r), Datacenter: a.Message().GetDatacenter(),
			}
		}
	}
	return out
}

// probe runs one probe periodically until ctx ends. The first run is at a random time in the
// first interval, and later intervals have 10% jitter, so that agents do not synchronize.
func (pr *Prober) probe(ctx context.Context, p job) {
	if pr.cfg.Resolve != nil {
		withProbe := p.Spec
		withProbe.Probes = []forestall.ProbeSpec{p.Probe}
		p.Spec, p.Probe = pr.cfg.Resolve(p.Spec), pr.cfg.Resolve(withProbe).Probes[0]
	}
	ctx, observer := pr.observe(ctx, p)
	defer pr.observed.Delete(observer)
	check := paced(ctx, p, pr.implementation(p))
	remote := pr.isRemote(p)
	if remote {
		p.Probe.Timeout += wanProbeAllowance
	}
	every := max(p.Probe.Interval.D(), 100*time.Millisecond)
	batch := pr.batches.join(p.Resource, every)
	defer pr.batches.leave(batch, p.Resource)
	wait := time.NewTimer(batch.untilNext())
	defer wait.Stop()
	host, port := splitAddress(p.Address)
	if !p.Own && conns.IsLoopback(host) && !conns.IsLoopback(pr.cfg.Address) {
		return // the probe would reach this node instead of the resource
	}
	vars := forestall.ProbeVariables()
	vars["address"], vars["host"], vars["port"], vars["group"], vars["resource"] = p.Address, host, port, string(p.Group), string(p.Resource)
	target := probes.Target{Resource: p.Resource, Address: p.Address, Spec: p.Probe, Vars: vars, Group: p.Spec, CAFile: pr.cfg.CAFile, Own: p.Own}
	defer pr.certExpiry.DeleteLabelValues(string(p.Group), string(p.Resource), p.Probe.Name)
	var guard overrunGuard
	inconclusive, passed, unconnected := false, false, false
	for {
		select {
		case <-ctx.Done():
			return
		case <-wait.C:
		}
		select {
		case <-ctx.Done():
			return
		case pr.slots <- struct{}{}:
		}
		wait.Reset(batch.untilNext())
		endTurn := batch.takeTurn()
		result := runProbe(ctx, &guard, check, target)
		endTurn()
		<-pr.slots
		if ctx.Err() != nil {
			return
		}
		if p.Silent {
			continue
		}
		wasInconclusive := inconclusive
		inconclusive = result.Verdict == probes.Inconclusive
		if inconclusive && !wasInconclusive {
			pr.cfg.Log.Warn("probe is inconclusive", "group", p.Group, "resource", p.Resource, "reason", p.Probe.Name+": "+result.Reason)
		}
		pr.noteExpiry(p, observer.Last(), &result)
		if unconnected && result.Verdict == probes.Pass {
			result.Failure = cmp.Or(result.Failure, forestall.ProbeReconnected)
		}
		unconnected = result.Failure == forestall.ProbeNoConnection
		pr.verdicts.WithLabelValues(string(result.Verdict)).Inc()
		now := time.Now().UTC()
		if pr.cfg.Recorder != nil && !inconclusive {
			pr.cfg.Recorder.Add(recording.Entry{At: now, Resource: p.Resource, Subject: recording.SubjectOf(p.Spec), Probe: recording.ProbeOf(p.Probe.Name, result)})
		}
		found := pr.cfg.Pipeline.ObserveProbe(p.Resource, p.Probe, result, now, p.Spec)
		if remote && !inconclusive {
			found = verdictOnly(found, p.Probe.Name)
		}
		passed = passed || result.Verdict == probes.Pass
		if passed && result.Verdict == probes.Fail {
			for i := range found {
				found[i].PassedBefore = found[i].Signal == "probe."+p.Probe.Name
			}
		}
		pr.cfg.Report(found...)
	}
}

// implementation returns the function that runs a probe. If this node cannot run the probe, the
// function returns the reason as an inconclusive result.
func (pr *Prober) implementation(p job) probes.Probe {
	check, err := pr.cfg.Probes[p.Probe.Type], pr.cfg.Permit(p.Spec, p.Probe)
	if check == nil {
		err = fmt.Errorf("this agent does not support probes of type %s; upgrade it", p.Probe.Type)
	}
	if err == nil {
		return check
	}
	return func(context.Context, probes.Target) probes.Result {
		return probes.Result{Verdict: probes.Inconclusive, Reason: err.Error()}
	}
}

// runProbe runs a probe once. A resource cannot delay a network probe beyond its deadline, so an
// overrun is a fault of this node. A program, however, may be blocked on the resource's disk.
func runProbe(ctx context.Context, guard *overrunGuard, check probes.Probe, t probes.Target) probes.Result {
	timeout := max(t.Spec.Timeout.D(), time.Millisecond)
	result, timely := guard.run(ctx, timeout, func(ctx context.Context) probes.Result { return check(ctx, t) })
	switch {
	case timely:
		return result
	case len(t.Spec.Command) > 0:
		return probes.Result{Verdict: probes.Fail, Failure: forestall.ProbeNoResponse, Took: timeout, Reason: "the program did not exit when it was killed at its timeout"}
	}
	return probes.Result{Verdict: probes.Inconclusive, Reason: "the agent could not run the probe in time; check its node's CPU and disks"}
}

func splitAddress(address string) (host, port string) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return address, ""
	}
	return host, port
}

// wanProbeAllowance is added to the timeout of a probe into another datacenter. A database
// probe needs about ten round trips to connect, log in and commit.
const wanProbeAllowance = forestall.Duration(time.Second)

func (pr *Prober) isRemote(p job) bool {
	return p.CrossSite != "" && !strings.HasPrefix(string(p.CrossSite), cmp.Or(p.Datacenter, pr.cfg.Cluster)+".")
}

// verdictOnly keeps only a probe's pass or fail evidence. It drops the latency forecast,
// because across datacenters the latency reflects the WAN.
func verdictOnly(all []forestall.Evidence, probe string) []forestall.Evidence {
	return slices.DeleteFunc(all, func(e forestall.Evidence) bool { return e.Signal != "probe."+probe })
}
