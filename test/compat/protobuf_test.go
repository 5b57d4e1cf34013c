//go:build smoke

package compat

import (
	"fmt"
	"go/types"
	"iter"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
)

const protobufPackage = "forestall.v1"

// internalRPCs lists the services and RPCs that only Forestall's own programs call. They must keep
// their encoding for a rolling upgrade, but not the names of their messages and fields.
var internalRPCs = []string{
	"AgentLink", "AgentPeer", "Enrollment", "FederationLink", "ServerCertificates",
	"Console.ListHistory", "Federation.AdmitDatacenter", "HostAdmission.AdmitHost", "HostAdmission.WithdrawHost",
	"Secrets.SyncSecrets", "Security.CopyAuditLog", "Security.GetServerKeys", "Security.SyncKeys", "Security.IssueMigrationCertificate",
}

// buildImage returns the descriptors of the API in root.
func buildImage(t *testing.T, root string) []byte {
	return []byte(output(t, root, filepath.Join(checkout(t), "tools/node_modules/.bin/buf"), "build", "api/proto", "--exclude-source-info", "-o", "-"))
}

func parseImage(t *testing.T, image []byte) *protoregistry.Files {
	var set descriptorpb.FileDescriptorSet
	check(t, proto.Unmarshal(image, &set))
	files, err := protodesc.NewFiles(&set)
	check(t, err)
	return files
}

func currentProtobuf(t *testing.T) *protoregistry.Files {
	return parseImage(t, buildImage(t, checkout(t)))
}

// each iterates over a list of descriptors.
func each[D any](list interface {
	Len() int
	Get(int) D
},
) iter.Seq[D] {
	return func(yield func(D) bool) {
		for i := 0; i < list.Len() && yield(list.Get(i)); i++ {
		}
	}
}

func rpcs(api *protoregistry.Files) (all []protoreflect.MethodDescriptor) {
	api.RangeFilesByPackage(protobufPackage, func(f protoreflect.FileDescriptor) bool {
		for service := range each(f.Services()) {
			all = slices.AppendSeq(all, each(service.Methods()))
		}
		return true
	})
	return all
}

func shortName(d protoreflect.Descriptor) string {
	return strings.TrimPrefix(string(d.FullName()), protobufPackage+".")
}

// addProtobuf adds the public RPCs and everything that they reach. Each value is the element's
// declarations in the generated package, so that one entry in breaks.txt covers gRPC, JSON and Go.
func (n names) addProtobuf(api *protoregistry.Files, generated *types.Package) {
	lookup := func(d protoreflect.Descriptor, suffix string) types.Object {
		return generated.Scope().Lookup(strings.ReplaceAll(shortName(d), ".", "_") + suffix)
	}
	add := func(d protoreflect.Descriptor, objects ...types.Object) {
		var all []string
		for _, o := range objects {
			if o != nil {
				all = append(all, o.Name()+" "+strings.ReplaceAll(declaration(o), "forestallpb.", ""))
			}
		}
		n["protobuf "+shortName(d)] = strings.Join(all, "; ")
	}
	// in returns the field, getter or method that a type has for d.
	in := func(owner types.Object, d protoreflect.Descriptor) []types.Object {
		name := strings.ReplaceAll(string(d.Name()), "_", "")
		return slices.DeleteFunc(members(owner), func(m types.Object) bool {
			return !strings.EqualFold(m.Name(), name) && !strings.EqualFold(m.Name(), "Get"+name)
		})
	}
	var addMessage func(m protoreflect.MessageDescriptor)
	addMessage = func(m protoreflect.MessageDescriptor) {
		if _, seen := n["protobuf "+shortName(m)]; seen || m.ParentFile().Package() != protobufPackage {
			return
		}
		add(m, lookup(m, ""))
		for f := range each(m.Fields()) {
			add(f, in(lookup(m, ""), f)...)
			n["protobuf "+shortName(f)] += "; JSON " + f.JSONName()
			if f.IsMap() {
				f = f.MapValue()
			}
			if f.Message() != nil {
				addMessage(f.Message())
			} else if e := f.Enum(); e != nil {
				for v := range each(e.Values()) {
					add(v, lookup(e, "_"+string(v.Name())))
				}
			}
		}
	}
	for _, rpc := range rpcs(api) {
		if service := rpc.Parent(); !slices.Contains(internalRPCs, shortName(service)) && !slices.Contains(internalRPCs, shortName(rpc)) {
			add(service, generated.Scope().Lookup("New"+shortName(service)+"Client"))
			add(rpc, in(lookup(service, "Client"), rpc)...)
			addMessage(rpc.Input())
			addMessage(rpc.Output())
		}
	}
}

// wireBreaks compares the encoding of all released RPCs, and returns the removed RPCs, fields and enum values.
// A changed encoding or a number that is not reserved fails the test, because no upgrade step helps.
func wireBreaks(t *testing.T, public names, released, current *protoregistry.Files) breaks {
	found, seen := breaks{}, map[[2]protoreflect.FullName]bool{}
	removed := func(d protoreflect.Descriptor) {
		if _, ok := public["protobuf "+shortName(d)]; ok {
			found["removed protobuf "+shortName(d)] = ""
		} else {
			found[internalRemoval+shortName(d)] = ""
		}
	}
	var compare func(was, is protoreflect.MessageDescriptor)
	compare = func(was, is protoreflect.MessageDescriptor) {
		pair := [2]protoreflect.FullName{was.FullName(), is.FullName()}
		if seen[pair] {
			return
		}
		seen[pair] = true
		for old := range each(was.Fields()) {
			switch f := is.Fields().ByNumber(old.Number()); {
			case f == nil && is.ReservedRanges().Has(old.Number()):
				removed(old)
			case f == nil:
				t.Errorf("the field %s is gone; reserve its number %d in %s", shortName(old), old.Number(), shortName(is))
			case encoding(f) != encoding(old):
				t.Errorf("the field %s is %s instead of %s; use a new field number", shortName(old), encoding(f), encoding(old))
			case old.Message() != nil:
				compare(old.Message(), f.Message())
			case old.Enum() != nil:
				for v := range each(old.Enum().Values()) {
					if f.Enum().Values().ByNumber(v.Number()) == nil {
						removed(v)
					}
				}
			}
		}
	}
	for _, old := range rpcs(released) {
		d, _ := current.FindDescriptorByName(old.FullName()) // nil if it was removed
		switch rpc, ok := d.(protoreflect.MethodDescriptor); {
		case !ok:
			removed(old)
		case rpc.IsStreamingClient() != old.IsStreamingClient() || rpc.IsStreamingServer() != old.IsStreamingServer():
			t.Errorf("the RPC %s streams differently; add a new RPC", shortName(old))
		default:
			compare(old.Input(), rpc.Input())
			compare(old.Output(), rpc.Output())
		}
	}
	return found
}

func encoding(f protoreflect.FieldDescriptor) string {
	text := fmt.Sprint(f.Cardinality(), " ", f.Kind())
	if oneof := f.ContainingOneof(); oneof != nil && !oneof.IsSynthetic() {
		text += " in a oneof"
	}
	return text
}
