package rpc

import (
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// hideOutput removes quoted output from all text in m, except where the caller may read the logs.
// group is that of the enclosing message, or "".
func (v view) hideOutput(m protoreflect.Message, group string) {
	switch known := m.Interface().(type) {
	case *forestallpb.GroupSpec, *forestallpb.GetLogsResponse: // the caller may read these as they are
		return
	case *forestallpb.Group:
		group = known.GetSpec().GetId()
	case *forestallpb.GetResourceResponse:
		group = known.GetResource().GetGroup()
	default:
		if own := textOf(known, "group"); own != "" {
			group = own
		}
	}
	if group != "" && v.edits(group) {
		return
	}
	hide := func(f protoreflect.FieldDescriptor, value protoreflect.Value, set func(protoreflect.Value)) {
		if f.Message() != nil {
			v.hideOutput(value.Message(), group)
		} else if f.Kind() == protoreflect.StringKind {
			if hidden := forestall.HideOutput(value.String()); hidden != value.String() {
				set(protoreflect.ValueOfString(hidden))
			}
		}
	}
	for f, value := range m.Range {
		switch {
		case f.IsMap():
			for key, item := range value.Map().Range {
				hide(f.MapValue(), item, func(to protoreflect.Value) { value.Map().Set(key, to) })
			}
		case f.IsList():
			for i := range value.List().Len() {
				hide(f, value.List().Get(i), func(to protoreflect.Value) { value.List().Set(i, to) })
			}
		default:
			hide(f, value, func(to protoreflect.Value) { m.Set(f, to) })
		}
	}
}
