package specref

import (
	"reflect"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// SecretsNeeded returns the names of the generated secrets that a node needs if it hosts a
// resource of the group, or else if it only probes the group.
func SecretsNeeded(spec forestall.GroupSpec, hosts bool) (names []string) {
	for _, a := range spec.Accounts() {
		declared := slices.ContainsFunc(spec.Probes, func(p forestall.ProbeSpec) bool { return p.Options["password_file"] == a.PasswordFile })
		if name, ok := forestall.SecretName(a.PasswordFile); ok && (hosts || declared || UsedByProbes(a.Field)) && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// ResolveSecrets returns spec with each reference to a generated secret replaced by the path of its file.
func ResolveSecrets(spec forestall.GroupSpec, path func(name string) string) forestall.GroupSpec {
	if len(spec.SecretNames()) == 0 {
		return spec
	}
	return EditPasswordFiles(spec, func(value string) string {
		if name, ok := forestall.SecretName(value); ok && forestall.CheckSecretName("", name) == nil {
			return path(name)
		}
		return value
	})
}

// EditPasswordFiles returns a copy of spec whose password files were passed through change.
func EditPasswordFiles(spec forestall.GroupSpec, change func(string) string) forestall.GroupSpec {
	spec = edit(spec, func(field string, _ reflect.StructTag, v reflect.Value) {
		if strings.HasSuffix(field, "password_file") {
			v.SetString(change(v.String()))
		}
	})
	for _, p := range spec.Probes {
		if value, ok := p.Options["password_file"]; ok {
			p.Options["password_file"] = change(value)
		}
	}
	return spec
}
