package agent

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/agent/internal/uplink"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/version"
)

// reportDelay is the time that samples and status checks have to finish before the periodic report.
const reportDelay = 100 * time.Millisecond

// Tap receives an agent's evidence and reports. It must not block or modify them.
type Tap interface {
	Evidence([]forestall.Evidence)
	Report(*forestallpb.Report)
}

// report queues evidence for the leader.
func (a *Agent) report(all ...forestall.Evidence) {
	if a.outbox.AddEvidence(all...); a.parts.Tap != nil {
		a.parts.Tap.Evidence(all)
	}
}

func (a *Agent) newUplink(servers *uplink.Servers) *uplink.Uplink {
	return uplink.New(uplink.Config{
		Servers: servers, Outbox: a.outbox, ReportEvery: a.parts.ReportEvery, Origin: a.started.Add(reportDelay), Log: a.log, Metrics: a.parts.Metrics,

		Hello:          a.hello,
		PendingResults: a.runner.Results,
		Revision:       func() uint64 { return a.assignments.Current().Revision },
		Routers:        a.reportRoutes,
		Kept:           func() map[forestall.ResourceID]bool { return a.assignments.Current().Kept },
		Host:           a.sampler.HostReport,
		Forecasts:      a.sampler.Forecasts,
		Usage:          a.sampler.Usage,
		KeptFiles:      a.keptFiles.Report,
		Certificates:   a.certs.Report,
		Annotate: func(r *forestallpb.Report) {
			r.KeysVersion, r.RootWorkloads = a.keys.Version(a.watchers.HaveLoaded), a.cfg.rootWorkloads()
			r.Generation, _ = a.copies.Generation()
			a.shutdown.Annotate(r)
			if r.GetUsage() != nil {
				r.RequestRates = a.sampler.RequestRates()
			}
			for _, c := range a.takeovers.Failed() {
				r.FailedChecks = append(r.FailedChecks, &forestallpb.FailedCheck{Group: string(c.Group), Resource: string(c.Resource)})
			}
			if a.parts.Tap != nil {
				a.parts.Tap.Report(r)
			}
		},
		BeginEpochCheck: a.validEpochs.Begin,

		OnAssignment:   a.assignments.Receive,
		OnCrossSite:    a.assignments.ReceiveCrossSite,
		OnTask:         a.onTask,
		OnAck:          a.onAck,
		OnResultsAcked: a.runner.Ack,
	})
}

// hello returns the first message of a stream to the leader.
func (a *Agent) hello(ctx context.Context) *forestallpb.Hello {
	h := &forestallpb.Hello{
		Node: string(a.cfg.Node), Cluster: a.node.Cluster, InstanceId: a.node.InstanceID, FeatureVersion: cmp.Or(a.parts.FeatureVersion, forestall.AgentFeatureVersion),
		Version: version.String(), Epochs: map[string]uint64{}, Peer: a.peerAddress, Federates: true, Deltas: true,
		Environment: string(a.node.Environment), Address: a.cfg.Address, Slots: int32(a.cfg.Slots), Labels: a.cfg.Labels,
	}
	h.BootId, h.Gossip, h.Receipt = a.bootID, a.gossipAddress(), a.assignments.Current().Message().GetReceipt()
	h.Generation, h.Confirmed = a.copies.Generation()
	h.Holdings, h.Complete = a.inventory(ctx)
	h.CrossSite = a.assignments.Current().Message().GetCrossSite()
	for g, e := range a.epochs.ReadAll(ctx) {
		h.Epochs[string(g)] = e
	}
	lengths, complete := lease.Lengths(a.leases, a.validEpochs)
	h.Leases, h.LeasesComplete = map[string]*durationpb.Duration{}, complete
	for g, length := range lengths {
		h.Leases[string(g)] = durationpb.New(length)
	}
	h.WatchdogSession = a.selfFence.Session()
	return h
}

// inventory lists this node's resources, for servers that were restored or have recovered from
// quorum loss. complete is false if the guardian did not report which of them hold a lease.
func (a *Agent) inventory(ctx context.Context) (out []*forestallpb.Holding, complete bool) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	leases, err := a.guardian.Leases(ctx)
	for _, r := range a.assignments.Current().Message().GetResources() {
		if !r.GetOwn() {
			continue
		}
		h := &forestallpb.Holding{Resource: r.GetResource(), Spec: r.GetSpec()}
		if l := leases[forestall.GroupID(r.GetResource().GetGroup())]; string(l.Resource) == r.GetResource().GetId() {
			h.Writes = l.Epoch
		}
		out = append(out, h)
	}
	return out, err == nil
}

// onAck distributes the content of a leader's acknowledgement.
func (a *Agent) onAck(ack *forestallpb.ReportAck) {
	a.keys.Announce(ack.GetKeysVersion())
	a.secrets.Announce(ack.GetSecretsVersion())
	a.shutdown.Update(ack.GetHandOvers())
	a.failed.acknowledge(a.router, ack.GetFailedEndpoints())
	a.advice.Update(ack)
	a.prober.FailOnExpiry(ack.GetFailOnExpiry())
	a.sampler.Adjust(ack.GetForecastAdjustments())
	a.usage.Acknowledged(ack.GetSeq())
	a.reads.NoteLeaderContact()
	a.restarter.NoteLeaderContact()
	a.copies.NoteLeaderContact()
	a.granted.NoteLeaderContact()
}

func (a *Agent) onTask(t forestall.Task) error {
	if t.Verb == forestall.VerbCheckTakeover {
		return a.takeovers.Submit(t)
	}
	if t.Verb == forestall.VerbDiscover {
		go a.discover(t)
		return nil
	}
	if t.Verb == forestall.VerbReadLogs {
		go a.readLogs(t)
		return nil
	}
	if t.Verb == forestall.VerbDiscardKept {
		go func() { a.outbox.AddTask(a.keptFiles.Discard(t)) }()
		return nil
	}
	return a.shutdown.Submit(a.cfg.Node, t, a.runner.Submit)
}

// onTaskUpdate queues a task's progress or result. After a result, all resources are checked
// immediately, because the operation's next step may be waiting for an observation.
func (a *Agent) onTaskUpdate(r forestall.TaskResult) {
	a.outbox.AddTask(r)
	if r.Done {
		a.keptFiles.Refresh()
		a.watchers.CheckNow(func(forestall.Resource) bool { return true })
	}
}
