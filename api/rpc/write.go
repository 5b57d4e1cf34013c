package rpc

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/spec/conf"
)

// requireField returns a field error if value is empty.
func requireField(field, value, remedy string) error {
	if value == "" {
		return &forestall.FieldError{Field: field, Remedy: remedy}
	}
	return nil
}

// check combines field errors. It returns nil if there are none.
func check(errs ...error) error {
	var all forestall.FieldErrors
	for _, err := range errs {
		if f, ok := err.(*forestall.FieldError); ok {
			all = append(all, f)
		}
	}
	if len(all) == 0 {
		return nil
	}
	return all
}

func oneOf[T ~string](field string, value T, allowed ...T) error {
	for _, a := range allowed {
		if value == a {
			return nil
		}
	}
	return &forestall.FieldError{Field: field, Value: string(value), Remedy: fmt.Sprintf("use one of %v", allowed)}
}

// write extracts the parameters common to all writes from a request. It rejects text that
// would bloat the log, and fields that this release does not know.
func write(ctx context.Context, r proto.Message) (Write, error) {
	w := Write{Caller: CallerOf(ctx)}
	if i, ok := r.(interface{ GetRequestId() string }); ok { // requests without this field are idempotent
		w.RequestID = i.GetRequestId()
	}
	if e, ok := r.(interface{ GetEtag() uint64 }); ok {
		w.Etag = e.GetEtag()
	}
	if v, ok := r.(interface{ GetValidateOnly() bool }); ok {
		w.ValidateOnly = v.GetValidateOnly()
	}
	if s, ok := r.(interface{ GetStrict() bool }); ok {
		w.Strict = s.GetStrict()
	}
	if t, ok := r.(interface{ GetReason() string }); ok {
		w.Reason = t.GetReason()
	}
	if err := check(atMost("request_id", w.RequestID, maxRequestID), atMost("reason", w.Reason, maxReason), printable("reason", w.Reason)); err != nil {
		return w, err
	}
	if err := rejectUnknownFields(r.ProtoReflect()); err != nil {
		return w, err
	}
	w.RequestID = scopedRequestID(w, r)
	return w, nil
}

// rejectUnknownFields rejects fields of a later release, at any depth. The client would
// otherwise assume that they took effect.
func rejectUnknownFields(m protoreflect.Message) error {
	if n := len(m.GetUnknown()); n > 0 {
		return &forestall.FieldError{Field: string(m.Descriptor().Name()), Value: fmt.Sprintf("%d bytes of unknown fields", n), Remedy: "the request is from a newer client; upgrade the servers first"}
	}
	var err error
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.Message() == nil, f.IsMap() && f.MapValue().Message() == nil:
		case f.IsList():
			for i := 0; i < v.List().Len() && err == nil; i++ {
				err = rejectUnknownFields(v.List().Get(i).Message())
			}
		case f.IsMap():
			v.Map().Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool {
				err = rejectUnknownFields(v.Message())
				return err == nil
			})
		default:
			err = rejectUnknownFields(v.Message())
		}
		return err == nil
	})
	return err
}

// scopedRequestID hashes the request ID together with the caller and the request. The same ID
// with another body or caller must not return the first request's result.
func scopedRequestID(w Write, m proto.Message) string {
	if w.RequestID == "" {
		return w.RequestID
	}
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		return w.RequestID
	}
	h := sha256.New()
	fmt.Fprintf(h, "%s\x00%s\x00%s\x00%s\x00", w.Caller.Role, w.Caller.Name, m.ProtoReflect().Descriptor().FullName(), w.RequestID)
	h.Write(b)
	return hex.EncodeToString(h.Sum(nil)[:16])
}

func atMost(field, value string, limit int) error {
	if len(value) > limit {
		return &forestall.FieldError{Field: field, Value: fmt.Sprintf("%d bytes", len(value)), Remedy: fmt.Sprintf("use at most %d bytes", limit)}
	}
	return nil
}

func groupSpec(m *forestallpb.GroupSpec) (forestall.GroupSpec, error) {
	spec, err := convert.Record[forestall.GroupSpec](m)
	if err != nil {
		return spec, err
	}
	if err := notRedacted(spec); err != nil {
		return spec, err
	}
	return spec, conf.Validate(spec)
}

func (p *controlPlane) ApplyEnvironment(ctx context.Context, r *forestallpb.ApplyEnvironmentRequest) (*forestallpb.ApplyEnvironmentResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	e, err := convert.Record[forestall.Environment](r.GetEnvironment())
	if err == nil {
		err = notRedacted(e)
	}
	if err != nil {
		return nil, err
	}
	if err := e.Validate(); err != nil {
		return nil, err
	}
	before, err := p.backend.Read(ctx, Stale) // only the leader handles writes
	if err != nil {
		return nil, err
	}
	stored, existed := before.Environment(e.ID)
	if e, err = p.backend.ApplyEnvironment(ctx, w, e); err != nil {
		return nil, err
	}
	m, err := convert.Message(e, &forestallpb.Environment{})
	return &forestallpb.ApplyEnvironmentResponse{Environment: m, Changed: new(!existed || e.Index != stored.Index)}, err
}

func (p *controlPlane) DeleteEnvironment(ctx context.Context, r *forestallpb.DeleteEnvironmentRequest) (*forestallpb.DeleteEnvironmentResponse, error) {
	w, err := write(ctx, r)
	if err == nil {
		err = p.backend.DeleteEnvironment(ctx, w, forestall.EnvironmentID(r.GetId()))
	}
	return &forestallpb.DeleteEnvironmentResponse{}, err
}

func (p *controlPlane) ApplyGroup(ctx context.Context, r *forestallpb.ApplyGroupRequest) (*forestallpb.ApplyGroupResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	spec, err := p.resolvedSpec(ctx, r.GetSpec(), !w.ValidateOnly)
	if err != nil {
		return nil, err
	}
	before, err := p.backend.Read(ctx, Stale) // only the leader handles writes
	if err != nil {
		return nil, err
	}
	changes := specChanges(before, spec)
	a, err := p.backend.ApplyGroup(ctx, w, spec)
	if err != nil {
		return nil, err
	}
	out := &forestallpb.ApplyGroupResponse{Departures: a.Departures, Changes: changes, Warnings: a.Warnings, Changed: new(!a.Unchanged)}
	if out.Group, err = p.statusView(before).group(a.Group); err != nil {
		return nil, err
	}
	if a.CrossSite {
		if out.Group.Protection = nil; a.Exposure != "" {
			out.Group.Protection = &forestallpb.Protection{Exposure: a.Exposure}
		}
	}
	out.Plan, err = decision(a.Plan)
	return out, err
}

// dispositions maps the API's options for what happens to a deleted group's resources to the
// internal ones. If none is specified, a group that has resources is not deleted.
var dispositions = map[forestallpb.Disposition]forestall.Disposition{
	forestallpb.Disposition_DISPOSITION_UNSPECIFIED:     forestall.Refuse,
	forestallpb.Disposition_DISPOSITION_STOP:            forestall.Stop,
	forestallpb.Disposition_DISPOSITION_RELEASE:         forestall.Release,
	forestallpb.Disposition_DISPOSITION_HAND_BACK:       forestall.HandBack,
	forestallpb.Disposition_DISPOSITION_HAND_BACK_ALONE: forestall.HandBackAlone,
}

func (p *controlPlane) DeleteGroup(ctx context.Context, r *forestallpb.DeleteGroupRequest) (*forestallpb.DeleteGroupResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	how, ok := dispositions[r.GetDisposition()]
	if !ok {
		return nil, &forestall.FieldError{Field: "disposition", Value: r.GetDisposition().String(), Remedy: "use DISPOSITION_STOP, DISPOSITION_HAND_BACK, DISPOSITION_HAND_BACK_ALONE or DISPOSITION_RELEASE, or leave it out"}
	}
	d, err := p.backend.DeleteGroup(ctx, w, forestall.GroupID(r.GetId()), how)
	if err != nil {
		return nil, err
	}
	out := &forestallpb.DeleteGroupResponse{}
	for _, r := range d.Resources {
		out.Resources = append(out.Resources, convert.Resource(r))
	}
	if d.Operation.ID != "" {
		out.Operation, err = convert.Message(d.Operation, &forestallpb.Operation{})
	}
	return out, err
}

// checkResourcesExist returns ErrUnknown if the request names a resource that is not in the
// group. An unknown name must not be reported as a failed guard.
func (p *controlPlane) checkResourcesExist(ctx context.Context, ask Ask) error {
	s, err := p.backend.Read(ctx, Default)
	if err != nil {
		return err
	}
	for _, id := range []forestall.ResourceID{ask.Source, ask.Destination} {
		if r, ok := s.Resource(id); id != "" && (!ok || r.Group != ask.Group) {
			return fmt.Errorf("resource %q of group %s: %w", id, ask.Group, forestall.ErrUnknown)
		}
	}
	return nil
}

// StartOperation starts a manual operation. A dry run that would be rejected succeeds
// and returns the decision, so that the client can show its guards.
func (p *controlPlane) StartOperation(ctx context.Context, r *forestallpb.StartOperationRequest) (*forestallpb.StartOperationResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	ask := Ask{
		Group: forestall.GroupID(r.GetGroup()), Kind: forestall.OperationKind(r.GetKind()), Source: forestall.ResourceID(r.GetSource()),
		Destination: forestall.ResourceID(r.GetDestination()), Environment: forestall.EnvironmentID(r.GetEnvironment()), Alone: r.GetAlone(), Undo: r.GetUndo(),
		AcceptDataLoss: r.GetAcceptDataLoss(), PoweredOff: forestall.NodeID(r.GetPoweredOff()), Node: forestall.NodeID(r.GetNode()), Signal: r.GetSignal(),
		Target: convert.FromRestoreTarget(r.GetTarget()),
	}
	if err := check(
		requireField("group", r.GetGroup(), "specify the group"),
		requireField("reason", r.GetReason(), "give a reason for the audit log"),
		oneOf("kind", ask.Kind, forestall.PreProvision, forestall.Switchover, forestall.Failover, forestall.Failback,
			forestall.Deprovision, forestall.Redirect, forestall.Drill, forestall.Restart, forestall.RollingRestart, forestall.Rollout, forestall.Migrate, forestall.Remedy, forestall.RestoreBackup),
		remedyOptions(ask),
		weights(&ask, r.GetWeights()),
		checkAlone(ask),
		failoverOptions(ask),
		vmDestination(ask),
	); err != nil {
		return nil, err
	}
	if err := restoreOptions(ask); err != nil {
		return nil, err
	}
	if err := rollout(&ask, r.GetRollout()); err != nil {
		return nil, err
	}
	out := &forestallpb.StartOperationResponse{}
	o, d, err := p.backend.StartOperation(ctx, w, ask)
	if errors.Is(err, forestall.ErrRefused) || errors.Is(err, forestall.ErrBusy) {
		if err := p.checkResourcesExist(ctx, ask); err != nil {
			return nil, err
		}
		if w.ValidateOnly && d.Group != "" {
			out.Refusal, err = err.Error(), nil
		}
	}
	if err != nil {
		return nil, err
	}
	if o.ID != "" {
		if out.Operation, err = convert.Message(o, &forestallpb.Operation{}); err != nil {
			return nil, err
		}
	}
	out.Decision, err = decision(d)
	return out, err
}

func remedyOptions(ask Ask) error {
	if ask.Kind == forestall.Remedy && ask.Node != "" && ask.Source != "" {
		return &forestall.FieldError{Field: "node", Value: string(ask.Node), Remedy: "omit it, or omit the source: a command runs for either a router or a resource"}
	}
	if ask.Signal != "" && ask.Kind != forestall.Remedy {
		return &forestall.FieldError{Field: "signal", Value: ask.Signal, Remedy: "omit it: it applies only to a remedy"}
	}
	return nil
}

// vmDestination validates the destination options. The option node is allowed only for the
// migration or failover of a VM, and for a remedy. The option destination is allowed neither with node nor for a
// migration.
func vmDestination(ask Ask) error {
	switch {
	case ask.Node != "" && ask.Kind != forestall.Migrate && ask.Kind != forestall.Failover && ask.Kind != forestall.Remedy:
		return &forestall.FieldError{Field: "node", Value: string(ask.Node), Remedy: "omit it: it applies only to the migration or failover of a VM, and to a remedy"}
	case ask.Destination != "" && (ask.Node != "" || ask.Kind == forestall.Migrate):
		return &forestall.FieldError{Field: "destination", Value: string(ask.Destination), Remedy: "omit it: node gives the destination of a VM"}
	}
	return nil
}

// failoverOptions returns an error if accept_data_loss or powered_off is set for an operation
// to which it does not apply.
func failoverOptions(ask Ask) error {
	switch {
	case ask.Kind == forestall.Failover:
	case ask.AcceptDataLoss && ask.Kind != forestall.Switchover && ask.Kind != forestall.Failback && ask.Kind != forestall.Restart:
		return &forestall.FieldError{Field: "accept_data_loss", Value: "true", Remedy: "omit it: it applies only to a switchover, failover, failback or restart"}
	case ask.PoweredOff != "":
		return &forestall.FieldError{Field: "powered_off", Value: string(ask.PoweredOff), Remedy: "omit it: it applies only to a failover"}
	}
	return nil
}

// checkAlone returns an error if the option "alone" (do not move dependent groups) is set for
// an operation other than a switchover, failover or failback.
func checkAlone(ask Ask) error {
	if ask.Alone && ask.Kind != forestall.Switchover && ask.Kind != forestall.Failover && ask.Kind != forestall.Failback {
		return &forestall.FieldError{Field: "alone", Value: "true", Remedy: "omit it; it applies only to a switchover, failover or failback"}
	}
	return nil
}

// rollout validates the rollout options and stores the rollout spec in ask.Rollout.
func rollout(ask *Ask, in *forestallpb.RolloutSpec) error {
	switch {
	case ask.Kind != forestall.Rollout && in != nil:
		return &forestall.FieldError{Field: "rollout", Remedy: "omit it; it applies only to a rollout"}
	case ask.Kind != forestall.Rollout && ask.Undo:
		return &forestall.FieldError{Field: "undo", Value: "true", Remedy: "omit it; it applies only to a rollout (cancel other operations instead)"}
	case ask.Undo && in != nil:
		return &forestall.FieldError{Field: "rollout", Remedy: "omit it; undo restores the previous release"}
	case ask.Undo && ask.Source+forestall.ResourceID(ask.Environment) != "":
		return &forestall.FieldError{Field: "source, environment", Remedy: "omit them; undo uses the retained instance of the previous release"}
	case ask.Kind != forestall.Rollout, ask.Undo:
		return nil
	}
	spec, err := convert.Record[forestall.RolloutSpec](in)
	if err != nil {
		return err
	}
	ask.Rollout = &spec
	return spec.Validate()
}

// weights validates the traffic percentages of a redirect operation, which must sum to 100,
// and stores them in ask.Weights.
func weights(ask *Ask, in map[string]int32) error {
	if ask.Kind != forestall.Redirect {
		if len(in) > 0 {
			return &forestall.FieldError{Field: "weights", Remedy: "omit it; it applies only to a redirect"}
		}
		return nil
	}
	sum := 0
	ask.Weights = map[forestall.ResourceID]int{}
	for id, w := range in {
		if w < 0 || w > 100 {
			return &forestall.FieldError{Field: "weights." + id, Value: fmt.Sprint(w), Remedy: "use a percentage in [0, 100]"}
		}
		ask.Weights[forestall.ResourceID(id)] = int(w)
		sum += int(w)
	}
	if sum != 100 {
		return &forestall.FieldError{Field: "weights", Value: fmt.Sprintf("%d in total", sum), Remedy: "give percentages by resource that sum to 100"}
	}
	return nil
}

func (p *controlPlane) ApproveOperation(ctx context.Context, r *forestallpb.ApproveOperationRequest) (*forestallpb.ApproveOperationResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	o, err := p.backend.ApproveOperation(ctx, w, forestall.OperationID(r.GetId()))
	if err != nil {
		return nil, err
	}
	m, err := convert.Message(o, &forestallpb.Operation{})
	return &forestallpb.ApproveOperationResponse{Operation: m}, err
}

func (p *controlPlane) PauseOperation(ctx context.Context, r *forestallpb.PauseOperationRequest) (*forestallpb.PauseOperationResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	o, err := p.backend.PauseOperation(ctx, w, forestall.OperationID(r.GetId()))
	if err != nil {
		return nil, err
	}
	m, err := convert.Message(o, &forestallpb.Operation{})
	return &forestallpb.PauseOperationResponse{Operation: m}, err
}

func (p *controlPlane) CancelOperation(ctx context.Context, r *forestallpb.CancelOperationRequest) (*forestallpb.CancelOperationResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	o, err := p.backend.CancelOperation(ctx, w, forestall.OperationID(r.GetId()))
	if err != nil {
		return nil, err
	}
	m, err := convert.Message(o, &forestallpb.Operation{})
	return &forestallpb.CancelOperationResponse{Operation: m}, err
}

func (p *controlPlane) MarkOutcome(ctx context.Context, r *forestallpb.MarkOutcomeRequest) (*forestallpb.MarkOutcomeResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	label := forestall.OutcomeLabel(r.GetLabel())
	if err := check(requireField("subject", r.GetSubject(), "specify the ID of an operation, a decision or a prediction (alarm)"), oneOf("label", label, forestall.Verified, forestall.Refuted, forestall.Censored)); err != nil {
		return nil, err
	}
	subject, o, err := p.backend.MarkOutcome(ctx, w, r.GetSubject(), label)
	if err != nil {
		return nil, err
	}
	m, err := convert.Message(o, &forestallpb.Outcome{})
	return &forestallpb.MarkOutcomeResponse{Subject: subject, Outcome: m}, err
}

// maxModel is the size limit of a prediction model file. The built-in model is 180 KB.
const maxModel = 1 << 20

func (p *controlPlane) AddModel(ctx context.Context, r *forestallpb.AddModelRequest) (*forestallpb.AddModelResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	if n := len(r.GetFile()); n == 0 || n > maxModel {
		return nil, &forestall.FieldError{Field: "file", Value: fmt.Sprintf("%d bytes", n), Remedy: fmt.Sprintf("send a file written by forestall backtest --train, of at most %d bytes", maxModel)}
	}
	one, err := p.backend.AddModel(ctx, w, r.GetFile())
	if err != nil {
		return nil, err
	}
	m, err := convert.Message(one, &forestallpb.Model{})
	return &forestallpb.AddModelResponse{Model: m}, err
}

func (p *controlPlane) PromoteModel(ctx context.Context, r *forestallpb.PromoteModelRequest) (*forestallpb.PromoteModelResponse, error) {
	m, err := changeModelRole(ctx, r, p.backend.PromoteModel)
	return &forestallpb.PromoteModelResponse{Model: m}, err
}

func (p *controlPlane) DemoteModel(ctx context.Context, r *forestallpb.DemoteModelRequest) (*forestallpb.DemoteModelResponse, error) {
	m, err := changeModelRole(ctx, r, p.backend.DemoteModel)
	return &forestallpb.DemoteModelResponse{Model: m}, err
}

// changeModelRole validates a request to promote, demote or use a model, and calls change.
func changeModelRole(ctx context.Context, r interface {
	proto.Message
	GetVersion() string
}, change func(context.Context, Write, string) (JudgedModel, error),
) (*forestallpb.Model, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	if err := check(requireField("version", r.GetVersion(), "specify a model")); err != nil {
		return nil, err
	}
	m, err := change(ctx, w, r.GetVersion())
	if err != nil {
		return nil, err
	}
	return convert.Message(m, &forestallpb.Model{})
}

func (p *controlPlane) RemoveNode(ctx context.Context, r *forestallpb.RemoveNodeRequest) (*forestallpb.RemoveNodeResponse, error) {
	w, err := write(ctx, r)
	if err == nil {
		err = p.backend.RemoveNode(ctx, w, Removal{Node: forestall.NodeID(r.GetId()), Lost: r.GetLost()})
	}
	return &forestallpb.RemoveNodeResponse{}, err
}

func (p *controlPlane) RemoveServer(ctx context.Context, r *forestallpb.RemoveServerRequest) (*forestallpb.RemoveServerResponse, error) {
	w, err := write(ctx, r)
	if err == nil {
		err = requireField("id", r.GetId(), "specify the server")
	}
	if err == nil {
		err = p.backend.RemoveServer(ctx, w, forestall.ServerID(r.GetId()))
	}
	return &forestallpb.RemoveServerResponse{}, err
}

func (p *controlPlane) TransferLeadership(ctx context.Context, r *forestallpb.TransferLeadershipRequest) (*forestallpb.TransferLeadershipResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	to, err := p.backend.TransferLeadership(ctx, w, forestall.ServerID(r.GetTo()))
	return &forestallpb.TransferLeadershipResponse{Leader: string(to)}, err
}

func (p *controlPlane) RaiseFeatureVersion(ctx context.Context, r *forestallpb.RaiseFeatureVersionRequest) (*forestallpb.RaiseFeatureVersionResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	return p.backend.RaiseFeatureVersion(ctx, w)
}

// checkHoldTarget validates the mode (pause, maintenance or kill switch) of a request, and the
// scope and name to which it applies.
func checkHoldTarget(mode, scope, name string) error {
	errs := []error{
		oneOf("mode", forestall.Mode(mode), forestall.Pause, forestall.Maintenance, forestall.Kill),
		oneOf("scope", forestall.ScopeKind(scope), forestall.ScopeFleet, forestall.ScopeEnvironment, forestall.ScopeNode, forestall.ScopeGroup, forestall.ScopeResource),
	}
	switch fleet := scope == string(forestall.ScopeFleet); {
	case fleet && name != "":
		errs = append(errs, &forestall.FieldError{Field: "name", Value: name, Remedy: "omit it; the fleet scope takes no name"})
	case !fleet && name == "":
		errs = append(errs, &forestall.FieldError{Field: "name", Remedy: "specify the " + scope})
	}
	return check(errs...)
}

// checkLasts validates the duration of a hold.
func checkLasts(d *durationpb.Duration) error {
	if lasts := d.AsDuration(); lasts < 0 || lasts == math.MaxInt64 || d != nil && !d.IsValid() {
		return &forestall.FieldError{Field: "lasts", Value: lasts.String(), Remedy: "use a positive duration below 292 years, or omit it for no expiry"}
	}
	return nil
}

func (p *controlPlane) SetHold(ctx context.Context, r *forestallpb.SetHoldRequest) (*forestallpb.SetHoldResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	if err := checkHoldTarget(r.GetMode(), r.GetScope(), r.GetName()); err != nil {
		return nil, err
	}
	if err := requireField("reason", r.GetReason(), "give a reason for other operators and the audit log"); err != nil {
		return nil, err
	}
	if err := checkLasts(r.GetLasts()); err != nil {
		return nil, err
	}
	h, err := p.backend.SetHold(ctx, w, forestall.Hold{
		Mode: forestall.Mode(r.GetMode()), Scope: forestall.ScopeKind(r.GetScope()), Name: r.GetName(), Reason: r.GetReason(),
	}, r.GetLasts().AsDuration())
	if err != nil {
		return nil, err
	}
	m, err := convert.Message(h, &forestallpb.Hold{})
	return &forestallpb.SetHoldResponse{Hold: m}, err
}

func (p *controlPlane) LiftHold(ctx context.Context, r *forestallpb.LiftHoldRequest) (*forestallpb.LiftHoldResponse, error) {
	w, err := write(ctx, r)
	if err == nil {
		err = checkHoldTarget(r.GetMode(), r.GetScope(), r.GetName())
	}
	if err == nil {
		err = p.backend.LiftHold(ctx, w, forestall.Mode(r.GetMode()), forestall.ScopeKind(r.GetScope()), r.GetName())
	}
	return &forestallpb.LiftHoldResponse{}, err
}

func (p *controlPlane) ClearStorm(ctx context.Context, r *forestallpb.ClearStormRequest) (*forestallpb.ClearStormResponse, error) {
	w, err := write(ctx, r)
	if err == nil {
		err = p.backend.ClearStorm(ctx, w, forestall.EnvironmentID(r.GetEnvironment()))
	}
	return &forestallpb.ClearStormResponse{}, err
}

func (p *controlPlane) CreateToken(ctx context.Context, r *forestallpb.CreateTokenRequest) (*forestallpb.CreateTokenResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	if err := oneOf("role", r.GetRole(), append([]string{RoleAgent, RoleServer}, forestall.UserRoles...)...); err != nil {
		return nil, err
	}
	switch person := slices.Contains(forestall.UserRoles, r.GetRole()); {
	case person:
		if err := forestall.CheckName("name", r.GetName()); err != nil {
			return nil, err
		}
	case r.GetName() != "":
		return nil, &forestall.FieldError{Field: "name", Value: r.GetName(), Remedy: "omit it; a host provides its own name when it joins"}
	}
	if d := r.GetTtl().AsDuration(); d <= 0 || d > maxTokenTTL {
		return nil, &forestall.FieldError{Field: "ttl", Value: d.String(), Remedy: fmt.Sprintf("use a positive duration of at most %s, such as 1h", maxTokenTTL)}
	}
	if w.Scope, err = newScope(r.GetRole(), r.GetGroups(), r.GetEnvironments()); err != nil {
		return nil, err
	}
	t, secret, err := p.backend.CreateToken(ctx, w, r.GetRole(), r.GetName(), forestall.EnvironmentID(r.GetEnvironment()), r.GetTtl().AsDuration())
	if err != nil {
		return nil, err
	}
	m, err := convert.Message(t, &forestallpb.JoinToken{})
	return &forestallpb.CreateTokenResponse{Token: m, Secret: secret}, err
}

func (p *controlPlane) RevokeToken(ctx context.Context, r *forestallpb.RevokeTokenRequest) (*forestallpb.RevokeTokenResponse, error) {
	w, err := write(ctx, r)
	if err != nil {
		return nil, err
	}
	dependents, err := p.backend.RevokeToken(ctx, w, r.GetId())
	return &forestallpb.RevokeTokenResponse{Dependents: dependents}, err
}

// enrollment issues certificates to clients that have a join token.
type enrollment struct {
	forestallpb.UnimplementedEnrollmentServer
	backend Backend
}

func (e enrollment) Enroll(ctx context.Context, r *forestallpb.EnrollRequest) (*forestallpb.EnrollResponse, error) {
	token := requireField("token", r.GetToken(), "give a join token: forestall token create")
	if role := CallerOf(ctx).Role; role == RoleAgent || role == RoleOperator {
		token = nil // a renewal is authenticated by the current certificate
	}
	if err := token; err != nil {
		return nil, err
	}
	return e.backend.Enroll(ctx, CallerOf(ctx).From, r)
}

// agentLink passes agent calls to the backend. The node ID comes from the certificate.
type agentLink struct {
	forestallpb.UnimplementedAgentLinkServer
	backend Backend
}

func (a agentLink) Connect(stream forestallpb.AgentLink_ConnectServer) error {
	return a.backend.AgentStream(forestall.NodeID(CallerOf(stream.Context()).Name), stream)
}

func (a agentLink) Renew(ctx context.Context, r *forestallpb.RenewRequest) (*forestallpb.RenewResponse, error) {
	return a.backend.Renew(ctx, forestall.NodeID(CallerOf(ctx).Name), r)
}

func (a agentLink) KeepLeases(stream forestallpb.AgentLink_KeepLeasesServer) error {
	return a.backend.KeepLeases(forestall.NodeID(CallerOf(stream.Context()).Name), stream)
}

func (a agentLink) FetchHistory(ctx context.Context, r *forestallpb.FetchHistoryRequest) (*forestallpb.FetchHistoryResponse, error) {
	return a.backend.FetchHistory(ctx, r)
}
