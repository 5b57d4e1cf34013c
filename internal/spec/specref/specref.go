// Package specref finds what a group spec names on a host, and the values in it that
// may be secret. Spec fields declare both with struct tags:
//
//	names:"program"       a path, or a command whose arguments may be secret
//	names:"file"          a path
//	names:"unit"          an existing object, such as a systemd unit
//	names:"user"          an operating system user
//	names:"user,default"  likewise; if empty, the agent's workload user applies
//	redact:"true"         text, or map values, that may be secret
//
// Addresses and free-form settings depend on several fields and on defaults, so each driver
// declares them in [forestall.GroupSpec.NodeAccess]. This package has a scanner for each syntax.
package specref

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/lazyregexp"
)

// The kinds of references.
const (
	Program = "program"
	File    = "file"
	Unit    = "unit"
	User    = "user"
	Listen  = "listen"  // host:port
	Connect = "connect" // host:port

	Image      = "image" // a repository, with its registry
	Mount      = "mount" // a path of the host
	Privileged = "privileged"
)

// Redacted replaces values that may be secret.
const Redacted = "[redacted]"

// Ref is something on a host that a spec names.
type Ref struct {
	Kind, Field, Name string
	// Final marks an address that the workload itself uses, so that the agent cannot check
	// it again after name resolution.
	Final bool
	// Includes, if set, reads the file and returns the references in it. Call it only if the
	// file is allowed.
	Includes func() []Ref
}

// walk calls visit for each tagged field below v.
func walk(v reflect.Value, path string, visit func(path string, tag reflect.StructTag, v reflect.Value)) {
	switch v.Kind() {
	case reflect.Pointer:
		walk(v.Elem(), path, visit)
	case reflect.Slice:
		for i := range v.Len() {
			walk(v.Index(i), fmt.Sprintf("%s[%d]", path, i), visit)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			f := v.Type().Field(i)
			tagged := f.Tag.Get("names")+f.Tag.Get("redact") != ""
			if !f.IsExported() || !tagged && v.Field(i).IsZero() {
				continue
			}
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			if name = strings.TrimPrefix(path+"."+name, "."); tagged {
				visit(name, f.Tag, v.Field(i))
			} else {
				walk(v.Field(i), name, visit)
			}
		}
	}
}

// Refs lists the programs, files, units, users and addresses that spec names on the node
// whose address is self.
func Refs(spec forestall.GroupSpec, self string) []Ref {
	var refs list
	access := spec.NodeAccess(self)
	walk(reflect.ValueOf(spec), "", func(path string, tag reflect.StructTag, v reflect.Value) {
		kind, _, _ := strings.Cut(tag.Get("names"), ",")
		switch {
		case kind == "" || v.Len() == 0:
		case v.Kind() == reflect.String:
			refs.add(kind, path, v.String())
		case kind == Program:
			program := expand(spec, v.Index(0).String())
			if dir, ok := access.ProgramDirs[path]; ok && !strings.HasPrefix(program, "/") {
				program = dir + "/" + program
			}
			refs.add(kind, path, program)
		default:
			for _, item := range v.Seq2() {
				refs.add(kind, path, item.String())
			}
		}
	})
	for i, p := range spec.Probes {
		for _, name := range slices.Sorted(maps.Keys(p.Options)) {
			if strings.HasSuffix(name, "_file") {
				refs.add(File, fmt.Sprintf("probes[%d].options.%s", i, name), p.Options[name])
			}
		}
	}
	for _, v := range access.Values {
		if !strings.HasPrefix(v.Field, "process.env") || spec.Process.Image == "" { // a container's variables name its own files
			refs.scan(spec, v)
		}
	}
	return slices.Concat(refs, containerRefs(spec.Process), addressRefs(spec, access.Hosts))
}

// edit returns a deep copy of value whose tagged fields were passed to change.
func edit[T any](value T, change func(path string, tag reflect.StructTag, v reflect.Value)) (out T) {
	data, err := json.Marshal(value)
	if err == nil {
		err = json.Unmarshal(data, &out)
	}
	if err != nil {
		panic(fmt.Sprintf("specref: copy %T: %v", value, err)) // specs are stored as JSON
	}
	walk(reflect.ValueOf(&out), "", change)
	return out
}

// WithUser returns spec with user in each empty field that defaults to the workload user.
func WithUser(spec forestall.GroupSpec, user string) forestall.GroupSpec {
	if user == "" {
		return spec
	}
	return edit(spec, func(path string, tag reflect.StructTag, v reflect.Value) {
		inContainer := path == "process.os_user" && spec.Process.Image != "" // it keeps its image's user
		if tag.Get("names") == User+",default" && v.Len() == 0 && !inContainer {
			v.SetString(user)
		}
	})
}

// Disable returns spec with a name that cannot exist in one field of [Refs]. The agent's
// own connections need no change, because each is checked when it is opened.
func Disable(spec forestall.GroupSpec, field string) forestall.GroupSpec {
	const unusable = "/dev/null/not-allowed"
	spec = edit(spec, func(path string, _ reflect.StructTag, v reflect.Value) {
		switch key, inside := strings.CutPrefix(field, path+"."); {
		case inside && v.Kind() == reflect.Map:
			v.SetMapIndex(reflect.ValueOf(key), reflect.Value{})
		case strings.HasPrefix(field, path+"["): // the lines of postgres.hba can continue each other
			v.SetZero()
		case path == field && v.Kind() == reflect.Slice:
			v.Set(reflect.ValueOf([]string{unusable}))
		case path == field:
			v.SetString(unusable)
		}
	})
	for i, p := range spec.Probes {
		if name, ok := strings.CutPrefix(field, fmt.Sprintf("probes[%d].options.", i)); ok {
			p.Options[name] = unusable
		}
	}
	if field == "process.image" || strings.HasPrefix(field, "process.container.") {
		spec.Process.Image = unusable
	}
	if uri := uris(spec)[field]; uri != nil {
		*uri = "qemu+unix:///system?socket=" + unusable
	}
	return spec
}

// Redact returns a copy of a spec without the values that may be secret.
func Redact[T any](spec T) T { return edit(spec, redactField) }

// ForProbing returns spec for a node that only probes the group. Secrets that probes do not
// use are redacted.
func ForProbing(spec forestall.GroupSpec) forestall.GroupSpec {
	out := edit(spec, func(path string, tag reflect.StructTag, v reflect.Value) {
		if mayBeSecret := tag.Get("names") == Program || tag.Get("redact") != ""; mayBeSecret && tag.Get("redact") != query && !UsedByProbes(path) {
			redactField(path, tag, v)
		}
	})
	if out.IsWorker() && !spec.IsWorker() { // only redacted values named the port
		out.Process.Command = append(out.Process.Command, "${port}")
	}
	return out
}

var (
	driverSections = forestall.DriverSections()
	listIndex      = lazyregexp.New(`\[\d+]`)
)

// UsedByProbes reports whether the nodes that only probe a group use the field.
func UsedByProbes(field string) bool {
	unindexed := listIndex.ReplaceAllString(field, "")
	for _, section := range driverSections {
		for _, path := range section.ProbeFields {
			if strings.HasPrefix(unindexed+".", section.Name+"."+path+".") {
				return true
			}
		}
	}
	return strings.HasPrefix(field, "probes[")
}

func redactField(_ string, tag reflect.StructTag, v reflect.Value) {
	command := tag.Get("names") == Program && v.Kind() == reflect.Slice
	if !command && tag.Get("redact") == "" || v.Len() == 0 {
		return
	}
	switch v.Kind() {
	case reflect.Map:
		for _, key := range v.MapKeys() {
			v.SetMapIndex(key, reflect.ValueOf(Redacted))
		}
	case reflect.Slice:
		for i := range v.Len() {
			if !command || i > 0 {
				v.Index(i).SetString(Redacted)
			}
		}
	default:
		v.SetString(redactText(tag, v.String()))
	}
}

// query is the value of the tag redact for a request's path, in which only the query may be secret.
const query = "query"

func redactText(tag reflect.StructTag, text string) string {
	if tag.Get("redact") == query {
		return WithoutQuery(text)
	}
	return Redacted
}

// WithoutQuery redacts the query of a request's path.
func WithoutQuery(path string) string {
	if before, _, found := strings.Cut(path, "?"); found {
		return before + "?" + Redacted
	}
	return path
}

// RedactValue redacts the formatted value of a field of a T, such as probes[0].http.path or process.env.MODE.
func RedactValue[T any](field, value string) string {
	t := reflect.TypeFor[T]()
	for name := range strings.SplitSeq(listIndex.ReplaceAllString(field, ""), ".") {
		for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
			t = t.Elem()
		}
		if t.Kind() != reflect.Struct || value == "" {
			break
		}
		fields := reflect.VisibleFields(t)
		i := slices.IndexFunc(fields, func(f reflect.StructField) bool { return strings.Split(f.Tag.Get("json"), ",")[0] == name })
		if i < 0 {
			return Redacted // a field of a later release
		}
		if f := fields[i]; f.Tag.Get("redact") != "" || f.Tag.Get("names") == Program && f.Type.Kind() == reflect.Slice {
			return redactText(f.Tag, value)
		}
		t = fields[i].Type
	}
	return value
}

// RedactedField returns the path of a field that Redact has changed, or "".
func RedactedField(spec any) (field string) {
	walk(reflect.ValueOf(spec), "", func(path string, _ reflect.StructTag, v reflect.Value) {
		if v.Kind() == reflect.String {
			v = reflect.ValueOf([]string{v.String()})
		}
		for _, item := range v.Seq2() {
			if item.String() == Redacted || strings.HasSuffix(item.String(), "?"+Redacted) {
				field = path
			}
		}
	})
	return field
}
