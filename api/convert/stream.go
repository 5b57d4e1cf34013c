package convert

import (
	"encoding/json"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// all returns the result of f for each element of in, or nil if in is nil.
func all[A, B any](in []A, f func(A) B) []B {
	if in == nil {
		return nil
	}
	out := make([]B, len(in))
	for i, v := range in {
		out[i] = f(v)
	}
	return out
}

// Evidence converts e to its API message. NaN and infinite values are left for the
// server to reject.
func Evidence(e forestall.Evidence) *forestallpb.Evidence {
	return &forestallpb.Evidence{
		Resource: string(e.Resource), Signal: e.Signal, Vantage: string(e.Vantage), Value: e.Value, Cause: string(e.Cause),
		Reason: e.Reason, Hard: e.Hard, PassedBefore: e.PassedBefore, Failure: string(e.Failure), Measure: e.Measure, Limit: e.Limit, Unit: e.Unit, ToLimit: Forecast(e.ToLimit), Signals: e.Signals, History: e.History,
		PaceSeconds: e.PaceSeconds, Status: int32(e.Status), At: Time(e.At), Ttl: Duration(e.TTL),
	}
}

// FromEvidence is the reverse of Evidence.
func FromEvidence(e *forestallpb.Evidence) forestall.Evidence {
	return forestall.Evidence{
		Resource: forestall.ResourceID(e.GetResource()), Signal: e.GetSignal(), Vantage: forestall.NodeID(e.GetVantage()), Value: e.GetValue(),
		Cause: forestall.CauseClass(e.GetCause()), Reason: e.GetReason(), Hard: e.GetHard(), PassedBefore: e.GetPassedBefore(), Failure: forestall.ProbeFailure(e.GetFailure()), Measure: e.GetMeasure(), Limit: e.GetLimit(),
		Unit: e.GetUnit(), ToLimit: FromForecast(e.GetToLimit()), Signals: e.GetSignals(), History: e.GetHistory(),
		PaceSeconds: e.GetPaceSeconds(), Status: int(e.GetStatus()), At: FromTime(e.GetAt()), TTL: FromDuration(e.GetTtl()),
	}
}

// Forecast converts f to its API message. It returns nil if f is nil.
func Forecast(f *forestall.Forecast) *forestallpb.Forecast {
	if f == nil {
		return nil
	}
	return &forestallpb.Forecast{
		Median: Duration(f.Median), Lower: Duration(f.Lower), Upper: Duration(f.Upper), Horizon: Duration(f.Horizon), Probability: f.Probability,
	}
}

// FromForecast is the reverse of Forecast.
func FromForecast(f *forestallpb.Forecast) *forestall.Forecast {
	if f == nil {
		return nil
	}
	return &forestall.Forecast{
		Median: FromDuration(f.GetMedian()), Lower: FromDuration(f.GetLower()), Upper: FromDuration(f.GetUpper()),
		Horizon: FromDuration(f.GetHorizon()), Probability: f.GetProbability(),
	}
}

// Score converts s to its API message.
func Score(s forestall.FailureScore) *forestallpb.FailureScore {
	return &forestallpb.FailureScore{
		Resource: string(s.Resource), Percent: s.Percent, Horizon: Duration(s.Horizon), Cause: string(s.Cause), Confidence: s.Confidence,
		Model: s.Model, At: Time(s.At), ToFailure: Forecast(s.ToFailure), Shadow: shadow(s.Shadow), Stale: s.Stale, Age: Duration(s.Age),
		Why: all(s.Why, contribution),
	}
}

func shadow(s *forestall.ShadowScore) *forestallpb.ShadowScore {
	if s == nil {
		return nil
	}
	return &forestallpb.ShadowScore{Model: s.Model, Known: s.Known, Percent: s.Percent, Reason: s.Reason, Promoted: s.Promoted}
}

// Observed converts o to its API message.
func Observed(o forestall.Observed) *forestallpb.Observed {
	return &forestallpb.Observed{
		Resource: string(o.Resource), Running: o.Running, Pids: int32(o.PIDs), Address: o.Address, Epoch: o.Epoch,
		Backup: BackupState(o.Backup), Checksums: checksumState(o.Checksums), Granted: standbyPositions(o.Granted), Progress: o.Progress, Fault: string(o.Fault), FaultWhy: o.FaultWhy,
		Starting: o.Starting, NoGuests: o.NoGuests, LongFlush: o.LongFlush, GrantsKnownFor: Duration(o.GrantsKnownFor),
		Ready: o.Ready, ReadyWhy: o.ReadyWhy, Version: o.Version, Data: data(o.Data), Glass: glass(o.Glass), Config: ConfigState(o.Config), Commits: o.Commits, Cpu: o.CPU, Cpus: o.CPUs, Vm: vmInfo(o.VM), Paused: string(o.Paused), Unreplayed: o.Unreplayed, DataSize: o.DataSize, DataEmpty: o.DataEmpty, StartedFrom: o.StartedFrom, At: Time(o.At),
	}
}

// FromObserved is the reverse of Observed.
func FromObserved(o *forestallpb.Observed) forestall.Observed {
	return forestall.Observed{
		Resource: forestall.ResourceID(o.GetResource()), Running: o.GetRunning(), PIDs: int(o.GetPids()), Address: o.GetAddress(),
		Checksums: fromChecksumState(o.GetChecksums()),
		Backup:    fromBackupState(o.GetBackup()), Granted: fromStandbyPositions(o.GetGranted()), Progress: o.GetProgress(), Fault: forestall.Fault(o.GetFault()), FaultWhy: o.GetFaultWhy(),
		Starting: o.GetStarting(), NoGuests: o.GetNoGuests(), LongFlush: o.GetLongFlush(), GrantsKnownFor: FromDuration(o.GetGrantsKnownFor()),
		Epoch: o.GetEpoch(), Ready: o.GetReady(), ReadyWhy: o.GetReadyWhy(), Version: o.GetVersion(), Data: fromData(o.GetData()), Glass: fromGlass(o.GetGlass()), Config: fromConfigState(o.GetConfig()), Commits: o.GetCommits(), CPU: o.GetCpu(), CPUs: o.GetCpus(), VM: fromVMInfo(o.GetVm()), Paused: forestall.PauseCause(o.GetPaused()), Unreplayed: o.GetUnreplayed(), DataSize: o.GetDataSize(), DataEmpty: o.GetDataEmpty(), StartedFrom: o.GetStartedFrom(), At: FromTime(o.GetAt()),
	}
}

func glass(b *forestall.BreakGlassPromotion) *forestallpb.BrokenGlass {
	if b == nil {
		return nil
	}
	return &forestallpb.BrokenGlass{Id: b.ID, Resource: string(b.Resource), Epoch: b.Epoch, By: b.By, Reason: b.Reason, At: Time(b.At)}
}

func fromGlass(b *forestallpb.BrokenGlass) *forestall.BreakGlassPromotion {
	if b == nil {
		return nil
	}
	return &forestall.BreakGlassPromotion{
		ID: b.GetId(), Resource: forestall.ResourceID(b.GetResource()), Epoch: b.GetEpoch(), By: b.GetBy(), Reason: b.GetReason(), At: FromTime(b.GetAt()),
	}
}

func data(d *forestall.DataState) *forestallpb.DataState {
	if d == nil {
		return nil
	}
	return &forestallpb.DataState{
		Role: string(d.Role), Received: position(d.Received), Replayed: position(d.Replayed), LagBytes: int64(d.LagBytes), Lag: Duration(d.Lag),
		Source: d.Source, Unfenceable: d.Unfenceable, Synchronous: texts(d.Synchronous), Waits: synchrony(d.Waits), Unsynchronous: d.Unsynchronous, Mismatch: d.Mismatch,
		OffsetSize: int64(d.OffsetSize), Replaying: d.Replaying, Unflushed: d.Unflushed, Unprotected: d.Unprotected, Overridden: d.Overridden,
		FrozenBy: d.FrozenBy, OtherCollation: d.OtherCollation,
		Flushed: rekey[string](d.Flushed, position),
	}
}

func synchrony(s *forestall.SyncSet) *forestallpb.Synchrony {
	if s == nil {
		return nil
	}
	return &forestallpb.Synchrony{K: int32(s.K), Members: texts(s.Members)}
}

func fromSynchrony(s *forestallpb.Synchrony) *forestall.SyncSet {
	if s == nil {
		return nil
	}
	return &forestall.SyncSet{K: int(s.GetK()), Members: ids(s.GetMembers())}
}

func texts(list []forestall.ResourceID) []string {
	return all(list, func(r forestall.ResourceID) string { return string(r) })
}

func ids(list []string) []forestall.ResourceID {
	return all(list, func(r string) forestall.ResourceID { return forestall.ResourceID(r) })
}

func fromData(d *forestallpb.DataState) *forestall.DataState {
	if d == nil {
		return nil
	}
	return &forestall.DataState{
		Role: forestall.Role(d.GetRole()), Received: fromPosition(d.GetReceived()), Replayed: fromPosition(d.GetReplayed()),
		LagBytes: forestall.Bytes(d.GetLagBytes()), Lag: FromDuration(d.GetLag()), Source: d.GetSource(), Unfenceable: d.GetUnfenceable(),
		Synchronous: ids(d.GetSynchronous()), Waits: fromSynchrony(d.GetWaits()), Unsynchronous: d.GetUnsynchronous(), Mismatch: d.GetMismatch(),
		Replaying: d.GetReplaying(), Unflushed: d.GetUnflushed(), Unprotected: d.GetUnprotected(), Overridden: d.GetOverridden(), FrozenBy: d.GetFrozenBy(),
		OtherCollation: d.GetOtherCollation(),
		OffsetSize:     forestall.Bytes(d.GetOffsetSize()),
		Flushed:        rekey[forestall.ResourceID](d.GetFlushed(), fromPosition),
	}
}

// rekey converts the keys and values of a map. An empty map becomes nil.
func rekey[ToKey, Key ~string, Value, To any](m map[Key]Value, convert func(Value) To) map[ToKey]To {
	if len(m) == 0 {
		return nil
	}
	out := make(map[ToKey]To, len(m))
	for k, v := range m {
		out[ToKey(k)] = convert(v)
	}
	return out
}

func position(p forestall.Position) *forestallpb.Position {
	if !p.Known() {
		return nil
	}
	return &forestallpb.Position{Timeline: p.Timeline, Offset: p.Offset}
}

func fromPosition(p *forestallpb.Position) forestall.Position {
	return forestall.Position{Timeline: p.GetTimeline(), Offset: p.GetOffset()}
}

// RouterStatus converts s to its API message.
func RouterStatus(s forestall.RouterStatus) *forestallpb.RouterStatus {
	return &forestallpb.RouterStatus{
		Group: string(s.Group), Version: s.Version, Waiting: int32(s.Waiting), Error: s.Error, Unchecked: s.Unchecked, Asked: s.Asked,
		Reads: all(s.Reads, readStatus), ReadError: s.ReadError, Refused: s.Refused, Limited: s.Limited, Unreported: s.Unreported,
		Endpoints: all(s.Endpoints, func(e forestall.EndpointStatus) *forestallpb.EndpointStatus {
			return &forestallpb.EndpointStatus{
				Resource: string(e.Resource), Open: int32(e.Open), Held: int32(e.Held), Cut: int32(e.Cut), Total: e.Total, Failed: e.Failed, Bytes: e.Bytes,
				Errors: e.Errors, Served: e.Served, Latency: latency(e.Latency), LongestWait: Duration(e.LongestWait), Lost: e.Lost, Why: e.Why, Copies: copies(e.Copies),
				Unanswered: e.Unanswered, Abandoned: e.Abandoned, Rejected: e.Rejected, Durations: latency(e.Durations),
				Advancing: int32(e.Advancing), Stalled: int32(e.Stalled), Unfamiliar: e.Unfamiliar, Exchanges: e.Exchanges, Retried: e.Retried,
				Timed: e.Timed, WaitedMicros: e.WaitedMicros, Throttled: e.Throttled,
			}
		}),
	}
}

// FromRouterStatus is the reverse of RouterStatus.
func FromRouterStatus(s *forestallpb.RouterStatus) forestall.RouterStatus {
	return forestall.RouterStatus{
		Group: forestall.GroupID(s.GetGroup()), Version: s.GetVersion(), Waiting: int(s.GetWaiting()), Error: s.GetError(), Unchecked: s.GetUnchecked(), Asked: s.GetAsked(),
		Reads: all(s.GetReads(), fromReadStatus), ReadError: s.GetReadError(), Refused: s.GetRefused(), Limited: s.GetLimited(), Unreported: s.GetUnreported(),
		Endpoints: all(s.GetEndpoints(), func(e *forestallpb.EndpointStatus) forestall.EndpointStatus {
			return forestall.EndpointStatus{
				Resource: forestall.ResourceID(e.GetResource()), Open: int(e.GetOpen()), Held: int(e.GetHeld()), Cut: int(e.GetCut()), Total: e.GetTotal(), Failed: e.GetFailed(), Bytes: e.GetBytes(),
				Errors: e.GetErrors(), Served: e.GetServed(), Latency: fromLatency(e.GetLatency()), LongestWait: forestall.Duration(e.GetLongestWait().AsDuration()), Lost: e.GetLost(), Why: e.GetWhy(), Copies: fromCopies(e.GetCopies()),
				Unanswered: e.GetUnanswered(), Abandoned: e.GetAbandoned(), Rejected: e.GetRejected(), Durations: fromLatency(e.GetDurations()),
				Advancing: int(e.GetAdvancing()), Stalled: int(e.GetStalled()), Unfamiliar: e.GetUnfamiliar(), Exchanges: e.GetExchanges(),
				Retried: e.GetRetried(), Throttled: e.GetThrottled(),
				Timed: e.GetTimed(), WaitedMicros: e.GetWaitedMicros(),
			}
		}),
	}
}

// latency omits the empty entries at the end.
func latency(c forestall.LatencyCounts) []uint64 {
	for n := len(c); n > 0; n-- {
		if c[n-1] > 0 {
			return c[:n]
		}
	}
	return nil
}

func fromLatency(counts []uint64) (c forestall.LatencyCounts) {
	copy(c[:], counts)
	return c
}

func copies(c *forestall.MirrorStats) *forestallpb.Copies {
	if c == nil {
		return nil
	}
	return &forestallpb.Copies{Total: c.Total, Failed: c.Failed, Without: c.Without, Took: c.Took, Reads: c.Reads}
}

func fromCopies(c *forestallpb.Copies) *forestall.MirrorStats {
	if c == nil {
		return nil
	}
	return &forestall.MirrorStats{Total: c.GetTotal(), Failed: c.GetFailed(), Without: c.GetWithout(), Took: c.GetTook(), Reads: c.GetReads()}
}

// Task converts t to its API message.
func Task(t forestall.Task) *forestallpb.Task {
	return &forestallpb.Task{
		Id: string(t.ID), Node: string(t.Node), Verb: string(t.Verb), Group: string(t.Group), Resource: string(t.Resource), Epoch: t.Epoch,
		Spec: t.Spec, Tier: string(t.Tier), Source: t.Source, Role: string(t.Role), Timeout: Duration(t.Timeout),
		How: string(t.How), MinPosition: position(t.MinPosition), Sync: synchrony(t.Sync), Glass: t.Glass, From: t.From, Ask: t.Ask, Vm: vmTask(t.VM), Signal: t.Signal,
		Target: RestoreTarget(t.Target), LogQuery: t.LogQuery, UnseenRestarts: t.UnseenRestarts, DiscardData: t.DiscardData, KeptId: t.KeptID,
		Lossless: t.Lossless,
	}
}

// FromTask is the reverse of Task.
func FromTask(t *forestallpb.Task) forestall.Task {
	return forestall.Task{
		ID: forestall.TaskID(t.GetId()), Node: forestall.NodeID(t.GetNode()), Verb: forestall.TaskVerb(t.GetVerb()),
		Group: forestall.GroupID(t.GetGroup()), Resource: forestall.ResourceID(t.GetResource()), Epoch: t.GetEpoch(),
		Spec: json.RawMessage(t.GetSpec()), Tier: forestall.Tier(t.GetTier()), Source: t.GetSource(), Role: forestall.Role(t.GetRole()),
		Timeout: FromDuration(t.GetTimeout()), How: forestall.FenceMethod(t.GetHow()), MinPosition: fromPosition(t.GetMinPosition()),
		Sync: fromSynchrony(t.GetSync()), Glass: t.GetGlass(), From: t.GetFrom(), Ask: t.GetAsk(), VM: fromVMTask(t.GetVm()), Signal: t.GetSignal(),
		Target: FromRestoreTarget(t.GetTarget()), LogQuery: t.GetLogQuery(), UnseenRestarts: t.GetUnseenRestarts(), DiscardData: t.GetDiscardData(), KeptID: t.GetKeptId(),
		Lossless: t.GetLossless(),
	}
}

// TaskUpdate converts r to its API message.
func TaskUpdate(r forestall.TaskResult) *forestallpb.TaskUpdate {
	return &forestallpb.TaskUpdate{
		Id: string(r.ID), Done: r.Done, Ok: r.OK, Message: r.Message, Address: r.Address, Empty: r.Empty, Took: Duration(r.Took), Progress: int32(r.Progress),
		Position: position(r.Position), Refused: r.Refused, Presence: string(r.Presence), Takeover: takeoverFindings(r.Takeover), Workloads: r.Workloads, Logs: r.Logs,
		Warning: r.Warning, Paused: Duration(r.Paused), Cause: string(r.Cause), Remedy: r.Remedy,
	}
}

// FromTaskUpdate is the reverse of TaskUpdate.
func FromTaskUpdate(r *forestallpb.TaskUpdate) forestall.TaskResult {
	return forestall.TaskResult{
		ID: forestall.TaskID(r.GetId()), Done: r.GetDone(), OK: r.GetOk(), Message: r.GetMessage(), Address: r.GetAddress(),
		Empty: r.GetEmpty(), Took: FromDuration(r.GetTook()), Progress: int(r.GetProgress()), Position: fromPosition(r.GetPosition()),
		Refused: r.GetRefused(), Presence: forestall.Presence(r.GetPresence()), Takeover: fromTakeoverFindings(r.GetTakeover()), Workloads: r.GetWorkloads(), Logs: r.GetLogs(),
		Warning: r.GetWarning(), Paused: FromDuration(r.GetPaused()), Cause: forestall.RepairCause(r.GetCause()), Remedy: r.GetRemedy(),
	}
}

// Route converts r to its API message.
func Route(r forestall.Route) *forestallpb.Route {
	return &forestallpb.Route{
		Group: string(r.Group), Version: r.Version, Epoch: r.Epoch, Listen: listen(r.Listen),
		Endpoints: all(r.Endpoints, func(e forestall.Endpoint) *forestallpb.Endpoint {
			return &forestallpb.Endpoint{
				Resource: string(e.Resource), Address: e.Address, Weight: int32(e.Weight), Draining: e.Draining, DrainBy: Time(e.DrainBy), Mirror: e.Mirror,
			}
		}),
	}
}

// FromRoute is the reverse of Route.
func FromRoute(r *forestallpb.Route) forestall.Route {
	l := r.GetListen()
	return forestall.Route{
		Group: forestall.GroupID(r.GetGroup()), Version: r.GetVersion(), Epoch: r.GetEpoch(),
		Listen: forestall.ListenSpec{
			Address: l.GetAddress(), HoldFor: FromDuration(l.GetHoldFor()), HoldMax: int(l.GetHoldMax()),
			Nodes:    all(l.GetNodes(), func(n string) forestall.NodeID { return forestall.NodeID(n) }),
			Protocol: l.GetProtocol(), TLS: l.GetTls(), PassFile: l.GetPassFile(), Balance: l.GetBalance(), AnswerWithin: FromDuration(l.GetAnswerWithin()), Prefer: l.GetPrefer(),
			HedgeAfter: FromDuration(l.GetHedgeAfter()), StartRate: int(l.GetStartRate()), TrustedProxies: l.GetTrustedProxies(),
			CertFile: l.GetCertFile(), KeyFile: l.GetKeyFile(), BackendTLS: l.GetBackendTls(), BackendCAFile: l.GetBackendCaFile(),
			ReadOnly: fromReadOnly(l.GetReadOnly()), Hosts: l.GetHosts(), Paths: l.GetPaths(), RedirectFrom: l.GetRedirectFrom(), Affinity: l.GetAffinity(), ProxyProtocol: l.GetProxyProtocol(),
		},
		Endpoints: all(r.GetEndpoints(), func(e *forestallpb.Endpoint) forestall.Endpoint {
			return forestall.Endpoint{
				Resource: forestall.ResourceID(e.GetResource()), Address: e.GetAddress(), Weight: int(e.GetWeight()),
				Draining: e.GetDraining(), DrainBy: FromTime(e.GetDrainBy()), Mirror: e.GetMirror(),
			}
		}),
	}
}

func listen(l forestall.ListenSpec) *forestallpb.ListenSpec {
	if l.Address == "" && l.Nodes == nil && l.HoldFor == 0 && l.HoldMax == 0 {
		return nil
	}
	return &forestallpb.ListenSpec{
		Address: l.Address, HoldFor: Duration(l.HoldFor), HoldMax: int32(l.HoldMax),
		Nodes:    all(l.Nodes, func(n forestall.NodeID) string { return string(n) }),
		Protocol: l.Protocol, Tls: l.TLS, PassFile: l.PassFile, Balance: l.Balance, AnswerWithin: Duration(l.AnswerWithin), Prefer: l.Prefer,
		HedgeAfter: Duration(l.HedgeAfter), StartRate: int32(l.StartRate), TrustedProxies: l.TrustedProxies,
		CertFile: l.CertFile, KeyFile: l.KeyFile, BackendTls: l.BackendTLS, BackendCaFile: l.BackendCAFile,
		ReadOnly: readOnly(l.ReadOnly), Hosts: l.Hosts, Paths: l.Paths, RedirectFrom: l.RedirectFrom, Affinity: l.Affinity, ProxyProtocol: l.ProxyProtocol,
	}
}

// Resource converts r to its API message, including its derived state.
func Resource(r forestall.Resource) *forestallpb.Resource {
	return &forestallpb.Resource{
		Id: string(r.ID), Group: string(r.Group), Node: string(r.Node), Environment: string(r.Environment), Role: string(r.Role),
		Health: string(r.Health), Phase: string(r.Phase), Tier: string(r.Tier), Address: r.Address, Epoch: r.Epoch, Claim: string(r.Claim),
		ReadyAt: Time(r.ReadyAt), HealthSince: Time(r.HealthSince), PhaseSince: Time(r.PhaseSince), HoldDownUntil: Time(r.HoldDownUntil),
		Flaps: int32(r.Flaps), Restarts: int32(r.Restarts), Reason: r.Reason, Code: string(r.Code), Index: r.Index, State: string(r.State()),
		Fenceable: r.Fenceable, Joined: r.Joined, StaleSince: Time(r.StaleSince), Artifact: r.Artifact, Revision: int32(r.Revision), Vm: vmInfo(r.VM),
		Standby: standbyOptions(r.Standby), Misplaced: r.Misplaced, Lagging: r.Lagging, Positions: standbyPositions(r.Positions), Diverged: r.Diverged, Stopped: r.Stopped,
		Repair: repairFailure(r.Repair), Traffic: string(r.Traffic),
	}
}

// FromResource is the reverse of Resource; the state is derived, not read.
func FromResource(r *forestallpb.Resource) forestall.Resource {
	return forestall.Resource{
		ID: forestall.ResourceID(r.GetId()), Group: forestall.GroupID(r.GetGroup()), Node: forestall.NodeID(r.GetNode()),
		Environment: forestall.EnvironmentID(r.GetEnvironment()), Role: forestall.Role(r.GetRole()), Health: forestall.Health(r.GetHealth()),
		Phase: forestall.Phase(r.GetPhase()), Tier: forestall.Tier(r.GetTier()), Address: r.GetAddress(), Epoch: r.GetEpoch(),
		Claim: forestall.OperationID(r.GetClaim()), ReadyAt: FromTime(r.GetReadyAt()), HealthSince: FromTime(r.GetHealthSince()),
		PhaseSince: FromTime(r.GetPhaseSince()), HoldDownUntil: FromTime(r.GetHoldDownUntil()), Flaps: int(r.GetFlaps()),
		Restarts: int(r.GetRestarts()), Reason: r.GetReason(), Code: forestall.ReasonCode(r.GetCode()), Index: r.GetIndex(), Fenceable: r.GetFenceable(), Joined: r.GetJoined(),
		StaleSince: FromTime(r.GetStaleSince()), Artifact: r.GetArtifact(), Revision: int(r.GetRevision()), VM: fromVMInfo(r.GetVm()),
		Standby: fromStandbyOptions(r.GetStandby()), Misplaced: r.GetMisplaced(), Lagging: r.GetLagging(), Positions: fromStandbyPositions(r.GetPositions()), Diverged: r.GetDiverged(), Stopped: r.GetStopped(),
		Repair: fromRepairFailure(r.GetRepair()), Traffic: forestall.TrafficHistory(r.GetTraffic()),
	}
}
