package rpc

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/spec/specref"
)

// view filters responses down to the data that one caller may see. It works on message types,
// not on methods, so it also covers the responses of new methods.
type view struct {
	caller Caller
	state  State // set if the caller has a scope
}

// filter removes the groups outside the caller's scope from a response. It redacts
// values that may be secret in all events, and elsewhere for viewers, who get no quoted output either. visible is false
// for a message that must not be sent on a stream.
func (v view) filter(m proto.Message) (_ proto.Message, visible bool, err error) {
	switch m.(type) {
	case *forestallpb.ListEventsResponse, *forestallpb.WatchResponse:
	case *forestallpb.ParseGroupDocumentResponse: // the caller's own input
		return m, true, nil
	default:
		if v.caller.May(Operator) && !v.caller.Limited(Operator) {
			return m, true, nil
		}
		m = proto.Clone(m) // a backend may share it between calls
	}
	limited := v.caller.Limited(Viewer)
	if w, ok := m.(*forestallpb.WatchResponse); ok && limited && (w.GetEvent() != nil && v.hidden(w.GetEvent()) || w.GetScore() != nil && v.hidden(w.GetScore())) {
		return nil, false, nil
	}
	eachMessage(m.ProtoReflect(), func(part proto.Message) {
		if limited {
			v.prune(part)
			hideHostCulprits(part)
		}
		err = errors.Join(err, v.redact(part))
	})
	if !v.caller.May(Operator) || v.caller.Limited(Operator) {
		v.hideOutput(m.ProtoReflect(), "")
	}
	return m, true, err
}

// eachMessage visits m and then the messages in it, except for free-form JSON.
func eachMessage(m protoreflect.Message, visit func(proto.Message)) {
	if m.Descriptor().ParentFile().Package() == "google.protobuf" {
		return
	}
	visit(m.Interface())
	m.Range(func(f protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case f.Message() == nil || f.IsMap() && f.MapValue().Message() == nil:
		case f.IsMap():
			for _, item := range value.Map().Range {
				eachMessage(item.Message(), visit)
			}
		case f.IsList():
			for i := range value.List().Len() {
				eachMessage(value.List().Get(i).Message(), visit)
			}
		default:
			eachMessage(value.Message(), visit)
		}
		return true
	})
}

func (v view) hiddenGroup(id string) bool {
	_, exists := v.state.Group(forestall.GroupID(id))
	return !v.caller.hasRole(Viewer, func(b forestall.RoleBinding) bool { // a deleted group's home is unknown
		return limitedRole{b, v.state, v.caller.Datacenter}.group(id) && (exists || len(b.Environments) == 0)
	})
}

func (v view) hiddenResource(id string) bool {
	r, _ := v.state.Resource(forestall.ResourceID(id))
	return v.hiddenGroup(string(r.Group))
}

// hidden reports whether an item of a list belongs to a group outside the caller's scope.
func (v view) hidden(m proto.Message) bool {
	switch m := m.(type) {
	case *forestallpb.Group:
		return v.hiddenGroup(m.GetSpec().GetId())
	case *forestallpb.Event: // the text of a cluster-wide event can name any group
		return v.hiddenGroup(m.GetGroup()) && m.GetActor() != v.caller.Name
	case *forestallpb.GroupMove: // the federation log has filtered its own
		return !m.GetCrossSite() && v.hiddenGroup(m.GetGroup())
	case *forestallpb.SeriesForecast: // the handler has checked cross-site groups against the federation log
		_, local := v.state.Group(forestall.GroupID(m.GetGroup()))
		return local && v.hiddenGroup(m.GetGroup())
	case *forestallpb.FailureScore:
		return v.hiddenResource(m.GetResource())
	case *forestallpb.Hold:
		scope := forestall.ScopeKind(m.GetScope())
		return scope == forestall.ScopeGroup && v.hiddenGroup(m.GetName()) || scope == forestall.ScopeResource && v.hiddenResource(m.GetName())
	}
	group := textOf(m, "group")
	return group != "" && v.hiddenGroup(group) || namesHostMount(m)
}

func (v view) prune(m proto.Message) {
	switch m := m.(type) {
	case *forestallpb.GroupsInState:
		m.Groups = slices.DeleteFunc(m.GetGroups(), v.hiddenGroup)
	case *forestallpb.GetNodeResponse:
		m.Offers = slices.DeleteFunc(m.GetOffers(), v.hiddenGroup)
	case *forestallpb.GetStatusResponse:
		for i, a := range slices.Backward(m.GetAlertList()) {
			if v.hidden(a) {
				m.Alerts = slices.Delete(m.GetAlerts(), i, i+1)
			}
		}
	}
	for f, value := range m.ProtoReflect().Range {
		if !f.IsList() || f.Message() == nil {
			continue
		}
		list, kept := value.List(), 0
		for i := range list.Len() {
			if item := list.Get(i); !v.hidden(item.Message().Interface()) {
				list.Set(kept, item)
				kept++
			}
		}
		list.Truncate(kept)
	}
}

// edits reports whether the caller is an operator of a group, and so may read all of its spec.
func (v view) edits(group string) bool {
	return v.caller.May(Operator) && v.caller.hasRole(Operator, func(b forestall.RoleBinding) bool { return limitedRole{b, v.state, v.caller.Datacenter}.group(group) })
}

func (v view) redact(m proto.Message) error {
	switch m := m.(type) {
	case *forestallpb.Event:
		return redactJSON(m.GetObject())
	case *forestallpb.Decision:
		if !v.edits(m.GetGroup()) {
			return redactJSON(m.GetSnapshot())
		}
	case *forestallpb.GroupSpec:
		if !v.edits(m.GetId()) {
			return redactMessage[forestall.GroupSpec](m)
		}
	case *forestallpb.HostProvider: // the caller is not an operator of the whole cluster
		return redactMessage[forestall.HostProvider](m)
	case *forestallpb.Operation:
		if m.GetRollout().GetGate() != "" && !v.edits(m.GetGroup()) {
			m.Rollout.Gate = specref.Redacted
		}
	case *forestallpb.Resource:
		v.redactConfig(m.GetGroup(), m.GetConfig())
	case *forestallpb.GetResourceResponse:
		v.redactConfig(m.GetResource().GetGroup(), m.GetObserved().GetConfig())
	}
	return nil
}

func redactMessage[T any](m proto.Message) error {
	value, err := convert.Record[T](m)
	if err == nil {
		_, err = convert.Message(specref.Redact(value), m)
	}
	return err
}

// redactConfig hides the values of settings that are pending or were rejected.
func (v view) redactConfig(group string, config *forestallpb.ConfigState) {
	if config == nil || v.edits(group) {
		return
	}
	if config.GetError() != "" {
		config.Error = "the spec was not applied; operators can see the reason"
	}
	for _, change := range config.GetPending() {
		if strings.Contains(change.GetField(), ".settings.") {
			change.Detail = "changed"
		}
	}
}

// redactJSON redacts the group specs, providers and rollout gates in a record.
func redactJSON(record *structpb.Struct) (err error) {
	for name, value := range record.GetFields() {
		switch inner := value.GetStructValue(); {
		case name == "gate" && value.GetStringValue() != "":
			record.Fields[name] = structpb.NewStringValue(specref.Redacted)
		case name == "spec" && inner != nil:
			err = errors.Join(err, redactSpecJSON[forestall.GroupSpec](inner))
		case name == "provider" && inner != nil:
			err = errors.Join(err, redactSpecJSON[forestall.HostProvider](inner))
		case inner != nil:
			err = errors.Join(err, redactJSON(inner))
		}
		for _, item := range value.GetListValue().GetValues() {
			err = errors.Join(err, redactJSON(item.GetStructValue()))
		}
	}
	return err
}

func redactSpecJSON[T any](record *structpb.Struct) error {
	var spec T
	data, err := json.Marshal(record.AsMap())
	if err == nil {
		err = json.Unmarshal(data, &spec)
	}
	if err == nil {
		data, err = json.Marshal(specref.Redact(spec))
	}
	if err != nil {
		return err
	}
	return record.UnmarshalJSON(data)
}

// notRedacted rejects a spec whose values were redacted, because applying it would lose them.
func notRedacted(spec any) error {
	if field := specref.RedactedField(spec); field != "" {
		return &forestall.FieldError{Field: field, Value: specref.Redacted, Remedy: "restore the value; this spec was exported by a viewer or copied from an event"}
	}
	return nil
}
