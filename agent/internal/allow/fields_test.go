package allow

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/specref"
	"github.com/forestall/forestall/internal/testkit/memnet"
	"github.com/forestall/forestall/routing/proxy"
)

const classesFile = "testdata/field-classes.txt"

// field is a leaf field of a user-written document that agents receive, such as a group spec.
type field struct {
	// set stores a value in the field, creating its parents as needed, and returns the field's
	// path with list indexes. It is nil for a field that is not in a group spec.
	set func(spec *forestall.GroupSpec, value string) string
}

// allFields finds the fields by reflection, by their paths without list indexes.
func allFields() map[string]field {
	all := map[string]field{}
	type locate func(root reflect.Value) reflect.Value
	var visit func(t reflect.Type, path string, at locate)
	visit = func(t reflect.Type, path string, at locate) {
		switch {
		case at == nil && (t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice):
			visit(t.Elem(), path, nil)
		case t.Kind() == reflect.Pointer:
			visit(t.Elem(), path, func(root reflect.Value) reflect.Value {
				v := at(root)
				if v.IsNil() {
					v.Set(reflect.New(t.Elem()))
				}
				return v.Elem()
			})
		case t.Kind() == reflect.Slice && t.Elem().Kind() != reflect.String && t.Elem().Kind() != reflect.Int:
			visit(t.Elem(), path+"[0]", func(root reflect.Value) reflect.Value {
				v := at(root)
				if v.Len() == 0 {
					v.Set(reflect.MakeSlice(t, 1, 1))
				}
				return v.Index(0)
			})
		case t.Kind() == reflect.Map && t.Elem().Kind() != reflect.String:
			visit(t.Elem(), path, nil) // cannot be set, so it can only be harmless
		case t.Kind() == reflect.Struct:
			for f := range t.Fields() {
				name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
				if name == "" {
					name = f.Name
				}
				var next locate
				if at != nil {
					next = func(root reflect.Value) reflect.Value { return at(root).FieldByIndex(f.Index) }
				}
				visit(f.Type, strings.TrimPrefix(path+"."+name, "."), next)
			}
		case at == nil:
			all[strings.ReplaceAll(path, "[0]", "")] = field{}
		default:
			all[strings.ReplaceAll(path, "[0]", "")] = field{func(spec *forestall.GroupSpec, value string) string {
				store(at(reflect.ValueOf(spec).Elem()), value)
				return path
			}}
		}
	}
	visit(reflect.TypeFor[forestall.GroupSpec](), "", func(root reflect.Value) reflect.Value { return root })
	visit(reflect.TypeFor[forestall.RolloutSpec](), "rollout", nil)
	for _, kind := range forestall.ProbeTypes() {
		for name := range kind.Options {
			all["probes.options."+name] = field{func(spec *forestall.GroupSpec, value string) string {
				spec.Probes = []forestall.ProbeSpec{{Options: map[string]string{name: value}}}
				return "probes[0].options." + name
			}}
		}
	}
	delete(all, "probes.options")
	return all
}

// store sets v from text. A map takes KEY=VALUE.
func store(v reflect.Value, text string) {
	switch v.Kind() {
	case reflect.String:
		v.SetString(text)
	case reflect.Int:
		var n int64
		fmt.Sscan(text, &n)
		v.SetInt(n)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		store(v.Index(0), text)
	case reflect.Map:
		key, value, _ := strings.Cut(text, "=")
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.ValueOf(key).Convert(v.Type().Key()), reflect.ValueOf(value).Convert(v.Type().Elem()))
	}
}

// readClasses returns the class of each field.
func readClasses(t *testing.T) map[string]string {
	text, err := os.ReadFile(classesFile)
	if err != nil {
		t.Fatal(err)
	}
	classes, class := map[string]string{}, ""
	for line := range strings.Lines(string(text)) {
		line, _, _ = strings.Cut(line, "#")
		for _, word := range strings.Fields(line) {
			if name, ok := strings.CutSuffix(word, ":"); ok {
				class = name
			} else if classes[word] != "" {
				t.Errorf("%s lists %s twice", classesFile, word)
			} else {
				classes[word] = class
			}
		}
	}
	return classes
}

func TestEverySpecFieldIsClassified(t *testing.T) {
	fields, classes := allFields(), readClasses(t)
	for _, path := range slices.Sorted(maps.Keys(fields)) {
		if classes[path] == "" {
			t.Errorf("%s is not classified; decide whether it makes a node run, open, listen on or connect to something, and list it in %s", path, classesFile)
		}
	}
	for path := range classes {
		if _, exists := fields[path]; !exists {
			t.Errorf("%s lists %s, which is not a field", classesFile, path)
		}
	}
}

func strictPolicy() Policy {
	return Policy{Node: "n1", Address: "192.0.2.1", WorkloadUser: "nobody", Lists: Lists{
		Programs: []string{"/opt/shop"}, Users: []string{"shop"}, Files: []string{"/etc/shop"}, Units: []string{"shop"},
		Listen: []string{"192.0.2.1:8000"}, Connect: []string{"192.0.2.0/24:8000", "192.0.2.0/24:22", "192.0.2.0/24:5432", "192.0.2.0/24:3306"},
	}}
}

// samples holds an allowed and a forbidden value for each restricted class.
var samples = map[string][2]string{
	"program": {"/opt/shop/run", "/opt/other/run"}, "artifact": {"/opt/shop", "/opt/other"},
	"file": {"/etc/shop/x", "/etc/other/x"}, "unit": {"shop", "other"}, "user": {"shop", "other"},
	"listen-port": {"8000", "9950"}, "destination-port": {"8000", "9950"},
	"listen-address":      {"192.0.2.1:8000", "0.0.0.0:8000"},
	"destination-address": {"192.0.2.7:8000", "198.51.100.7:8000"}, "destination-ip": {"192.0.2.7", "198.51.100.7"},
	"destination-url":   {"http://192.0.2.7:8000/a", "http://198.51.100.7:8000/a"},
	"libvirt-uri":       {"qemu+ssh://192.0.2.7/system", "qemu+ssh://198.51.100.7/system"},
	"environment":       {"LD_PRELOAD=/opt/shop/x.so", "LD_PRELOAD=/opt/other/x.so"},
	"postgres-settings": {"log_directory=/etc/shop/log", "log_directory=/etc/other/log"},
	"mysql-settings":    {"plugin-dir=/opt/shop/lib", "plugin-dir=/opt/other/lib"},
	"redis-settings":    {"loadmodule=/opt/shop/x.so", "loadmodule=/opt/other/x.so"},
	"access-rules":      {"host all @/etc/shop/x all md5", "host all @/etc/other/x all md5"},
}

// refusal returns the error that an agent's checks give for a spec.
func refusal(t *testing.T, policy Policy, spec forestall.GroupSpec) error {
	_, err := policy.Restrict(spec)
	if spec.Listen == nil || spec.Listen.Address == "" {
		return err
	}
	synctest.Test(t, func(t *testing.T) {
		inMemory := func(string) (net.Listener, error) { return memnet.New(1).Host("n1").Listen(8000) }
		router, newErr := proxy.New(proxy.Config{Addresses: policy.Addresses(), Listen: inMemory, Log: slog.New(slog.DiscardHandler)})
		if newErr != nil {
			t.Fatal(newErr)
		}
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() { _ = router.Run(t.Context()) })
		synctest.Wait()
		err = errors.Join(err, router.Apply(t.Context(), forestall.Route{Group: "shop", Version: 1, Listen: *spec.Listen}))
	})
	return err
}

func TestEveryRestrictedFieldIsRefused(t *testing.T) {
	fields, policy := allFields(), strictPolicy()
	for path, class := range readClasses(t) {
		sample, restricted := samples[class]
		switch f := fields[path]; {
		case class == "checked-when-used":
		case class == "harmless" && f.set == nil:
		case class == "harmless":
			var spec forestall.GroupSpec
			at := f.set(&spec, "/etc/other/x")
			if slices.ContainsFunc(specref.Refs(spec, policy.Address), func(r specref.Ref) bool { return r.Field == at }) {
				t.Errorf("%s is restricted, but classified as harmless", path)
			}
		case !restricted || f.set == nil:
			t.Errorf("%s: no sample values for the class %s", path, class)
		default:
			for i, value := range sample {
				spec := forestall.GroupSpec{}
				if strings.HasPrefix(path, "external.") {
					spec.External = &forestall.ExternalSpec{Endpoints: []forestall.ExternalEndpoint{{Address: "192.0.2.7:8000"}}}
				}
				at := f.set(&spec, value)
				if class == "artifact" {
					spec.Process.Command, at = []string{"${artifact}/run"}, "process.command"
				}
				if strings.HasPrefix(path, "postgres.") && spec.Postgres.BinDir == "" {
					spec.Postgres.BinDir = "/opt/shop"
				}
				switch err := refusal(t, policy, spec); {
				case i == 0 && err != nil:
					t.Errorf("%s: %s is refused: %v", path, value, err)
				case i == 1 && (!strings.Contains(fmt.Sprint(err), at) || !strings.Contains(fmt.Sprint(err), "allow.")):
					t.Errorf("%s: %s must be refused with the field and a remedy; got %v", path, value, err)
				}
				if err := refusal(t, Policy{}, spec); err != nil {
					t.Errorf("%s: %s is refused by an agent without lists: %v", path, value, err)
				}
			}
		}
	}
}
