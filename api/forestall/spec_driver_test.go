package forestall

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestUnknownDriverGetsSafeCapabilities(t *testing.T) {
	if c := (GroupSpec{Driver: "oracle"}).Capabilities(); !c.HoldsData || c.Fenceable || c.Synchronous {
		t.Errorf("got %+v", c)
	}
}

func TestValidateNewRejectsUnknownDriverAndUnsupportedKind(t *testing.T) {
	pg := &PostgresSpec{PasswordFile: "/etc/password"}
	for field, spec := range map[string]GroupSpec{
		"driver": {ID: "db", Home: "east", Kind: Database, Driver: "postgers", Postgres: pg},
		"kind":   {ID: "db", Home: "east", Kind: VM, Driver: "postgres", Postgres: pg},
	} {
		got, _ := errors.AsType[FieldErrors](spec.ValidateNew())
		if len(got) != 1 || got[0].Field != field {
			t.Errorf("got %v, want one error for %s", got, field)
		}
	}
}

// driverFields returns the fields of GroupSpec that are driver sections, by YAML key. Every
// optional section counts as one unless it is excluded here.
func driverFields() map[string]reflect.StructField {
	fields := map[string]reflect.StructField{}
	for f := range reflect.TypeFor[GroupSpec]().Fields() {
		if key := yamlKey(f); f.Type.Kind() == reflect.Pointer && key != "hosts" && key != "listen" && key != "role_checks" && key != "monitoring" {
			fields[key] = f
		}
	}
	return fields
}

func yamlKey(f reflect.StructField) string {
	key, _, _ := strings.Cut(f.Tag.Get("json"), ",")
	return key
}

// filledSpec returns a spec that has only the driver's section, with a value in every field.
// It also returns those fields, by their paths within the section.
func filledSpec(t *testing.T, driver string) (GroupSpec, map[string]reflect.StructField) {
	t.Helper()
	fields := map[string]reflect.StructField{}
	var fill func(v reflect.Value, path string)
	fill = func(v reflect.Value, path string) {
		switch v.Kind() {
		case reflect.Pointer:
			v.Set(reflect.New(v.Type().Elem()))
			fill(v.Elem(), path)
		case reflect.Slice:
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
			fill(v.Index(0), path)
		case reflect.Map:
			v.Set(reflect.MakeMap(v.Type()))
			v.SetMapIndex(reflect.ValueOf("key").Convert(v.Type().Key()), reflect.Zero(v.Type().Elem()))
		case reflect.Struct:
			for f, value := range v.Fields() {
				below := strings.TrimPrefix(path+"."+yamlKey(f), ".")
				fields[below] = f
				fill(value, below)
			}
		case reflect.String:
			v.SetString("text")
		case reflect.Int:
			v.SetInt(1)
		}
	}
	section, ok := driverFields()[driver]
	if !ok {
		t.Fatalf("GroupSpec has no section named %s", driver)
	}
	spec := GroupSpec{Driver: driver}
	fill(reflect.ValueOf(&spec).Elem().FieldByIndex(section.Index), "")
	return spec, fields
}

func TestEveryDriverSectionIsDeclared(t *testing.T) {
	var declared []string
	for _, d := range driverTable {
		declared = append(declared, d.Driver)
	}
	slices.Sort(declared)
	if sections := slices.Sorted(maps.Keys(driverFields())); !slices.Equal(sections, declared) {
		t.Errorf("GroupSpec has the driver sections %q, but driverTable declares %q", sections, declared)
	}
}

func TestDriverDeclarationsAreComplete(t *testing.T) {
	for _, d := range driverTable {
		t.Run(d.Driver, func(t *testing.T) {
			for name, set := range map[string]bool{
				"Kinds": len(d.Kinds) > 0, "present": d.present != nil, "sectionHint": d.sectionHint != "", "validate": d.validate != nil,
				"defaultProbe": d.defaultProbe != nil, "access": d.access != nil, "changes": !reflect.ValueOf(d.changes).IsZero(),
			} {
				if !set {
					t.Errorf("the declaration lacks %s", name)
				}
			}
			if d.FixedMembers != (d.members != nil) {
				t.Error("set FixedMembers and members together")
			}
			spec, fields := filledSpec(t, d.Driver)
			for _, other := range driverTable {
				if other.present != nil && other.present(spec) != (other == d) {
					t.Errorf("present of driver %s is wrong for a spec with only the %s section", other.Driver, d.Driver)
				}
			}
			for _, path := range slices.Concat(d.unrestricted, d.probeFields, d.keywordFields) {
				if _, ok := fields[path]; !ok {
					t.Errorf("the declaration names %s, which is not a field", path)
				}
			}
		})
	}
}

func TestDefaultProbeDetectsHungDatabase(t *testing.T) {
	for _, d := range driverTable {
		if d.defaultProbe == nil {
			continue // reported by TestDriverDeclarationsAreComplete
		}
		for _, kind := range d.Kinds {
			spec, _ := filledSpec(t, d.Driver)
			spec.Kind = kind
			p := d.defaultProbe(spec)
			if _, known := ProbeTypes()[p.Type]; !known || p.Name != DefaultProbeName {
				t.Errorf("driver %s: the default probe %q of type %q needs the name %s and a type from ProbeTypes", d.Driver, p.Name, p.Type, DefaultProbeName)
			}
			if d.HoldsData && (!p.database || p.Type == "tcp" || p.Type == "icmp") {
				t.Errorf("driver %s holds data, but a hung server could pass its probes; declare a writeProbe", d.Driver)
			}
		}
	}
}

// needsScan reports whether a spec field holds free-form text or an address and has no "names"
// struct tag. Allow lists need driver-specific code to check such a field.
func needsScan(f reflect.StructField) bool {
	freeForm := f.Type == reflect.TypeFor[map[string]string]() || f.Type == reflect.TypeFor[[]string]() || f.Tag.Get("redact") == "true"
	key := yamlKey(f)
	address := strings.HasSuffix(key, "port") || strings.HasSuffix(key, "address") || strings.HasSuffix(key, "uri") || strings.HasSuffix(key, "url")
	return (freeForm || address) && f.Tag.Get("names") == ""
}

func TestAllowListsCoverFreeFormAndAddressFields(t *testing.T) {
	for _, d := range driverTable {
		if d.access == nil || d.present == nil {
			continue // reported by TestDriverDeclarationsAreComplete
		}
		spec, fields := filledSpec(t, d.Driver)
		scanned := map[string]bool{}
		for _, v := range spec.NodeAccess("192.0.2.1").Values {
			path := strings.TrimPrefix(strings.ReplaceAll(v.Field, "[0]", ""), d.Driver+".")
			if _, ok := fields[path]; !ok {
				t.Errorf("driver %s: access adds %s, which is not a field", d.Driver, v.Field)
			}
			scanned[path] = v.Text != "" || len(v.Settings)+len(v.Lines) > 0
		}
		for path, f := range fields {
			if needsScan(f) && scanned[path] == slices.Contains(d.unrestricted, path) {
				t.Errorf("%s.%s: either add it in the driver's access function, so that allow lists check it, or list it in unrestricted", d.Driver, path)
			}
		}
	}
}

func TestValidateChecksDriverSections(t *testing.T) {
	for _, d := range driverTable {
		unused, _ := filledSpec(t, d.Driver)
		unused.Driver = "other"
		for want, spec := range map[string]GroupSpec{
			"driver " + d.Driver + " requires this section": {Driver: d.Driver},
			"remove the " + d.Driver + " section":           unused,
		} {
			if got := fmt.Sprint(spec.Validate()); !strings.Contains(got, want) {
				t.Errorf("got %s, want %q", got, want)
			}
		}
	}
}
