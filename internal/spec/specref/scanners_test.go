package specref

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

// fill gives every text, number, list and map below v a value.
func fill(v reflect.Value, text string) {
	switch v.Kind() {
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem(), text)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0), text)
	case reflect.Map:
		value := reflect.New(v.Type().Elem()).Elem()
		fill(value, text)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.ValueOf("key").Convert(v.Type().Key()), value)
	case reflect.Struct:
		for _, field := range v.Fields() {
			fill(field, text)
		}
	case reflect.String:
		v.SetString(text)
	case reflect.Int:
		v.SetInt(1)
	}
}

func TestEveryDeclaredSyntaxHasScanner(t *testing.T) {
	var spec forestall.GroupSpec
	fill(reflect.ValueOf(&spec).Elem(), "text")
	used := map[string]bool{}
	for _, v := range spec.NodeAccess("192.0.2.1").Values {
		if used[v.Syntax] = true; scanners[v.Syntax] == nil {
			t.Errorf("%s has the syntax %q; add a scanner for it", v.Field, v.Syntax)
		}
	}
	for syntax := range scanners {
		if !used[syntax] {
			t.Errorf("no driver uses the syntax %q", syntax)
		}
	}
}

func TestUnknownSyntaxCountsAsShell(t *testing.T) {
	var refs list
	refs.scan(forestall.GroupSpec{}, forestall.RestrictedValue{Field: "oracle.settings", Syntax: "init.ora"})
	if len(refs) != 1 || refs[0].Kind != Program || refs[0].Name != shell {
		t.Errorf("got %+v", refs)
	}
}

func TestDisableRemovesEveryFreeFormValue(t *testing.T) {
	const forbidden = "/forbidden"
	var spec forestall.GroupSpec
	fill(reflect.ValueOf(&spec).Elem(), forbidden)
	for _, v := range spec.NodeAccess("192.0.2.1").Values {
		field := v.Field
		switch {
		case v.Syntax == Listen || v.Syntax == Connect:
			continue // addresses are not disabled
		case v.Settings != nil:
			field += ".key"
		case v.Lines != nil:
			field += "[0]"
		}
		for _, left := range Disable(spec, field).NodeAccess("192.0.2.1").Values {
			if left.Field == v.Field && (left.Text == forbidden || left.Settings["key"] == forbidden || slices.Contains(left.Lines, forbidden)) {
				t.Errorf("Disable keeps the value of %s; tag the field with redact or names", field)
			}
		}
	}
}

func TestUsedByProbesMatchesWholeFieldNames(t *testing.T) {
	const used = "probes[0].command postgres.password_file postgres.password_command redis.password_file external.snmp.auth_file"
	const unused = "postgres.settings redis.client_password_file redis.password_files redis.users[0].password_file external.activate"
	for field := range strings.FieldsSeq(used + " " + unused) {
		if got, want := UsedByProbes(field), slices.Contains(strings.Fields(used), field); got != want {
			t.Errorf("%s: got %t, want %t", field, got, want)
		}
	}
}
