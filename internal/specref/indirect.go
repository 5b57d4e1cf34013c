package specref

import (
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/forestall/forestall"
)

// shell is the program that runs PostgreSQL's command settings.
const shell = "/bin/sh"

// indirectRefs lists the programs and files that settings and environment variables
// make a workload run or read.
func indirectRefs(spec forestall.GroupSpec) (refs []Ref) {
	scan := func(section string, values map[string]string) {
		for _, key := range slices.Sorted(maps.Keys(values)) {
			name, field, value := strings.ToLower(key), section+"."+key, values[key]
			setting := section != "process.env"
			switch {
			case value == "":
			case setting && strings.HasSuffix(name, "_command"):
				refs = append(refs, Ref{Program, field, shell})
			case strings.HasPrefix(key, "LD_"), key == "BASH_ENV", setting && (strings.Contains(name, "librar") || name == "loadmodule"):
				for _, path := range strings.FieldsFunc(value, func(r rune) bool { return strings.ContainsRune(`,: "'`, r) }) {
					if strings.Contains(path, "/") && (!strings.HasPrefix(path, "$libdir/") || strings.Contains(path, "..")) {
						refs = append(refs, Ref{Program, field, path})
					}
				}
			case setting && (strings.HasPrefix(name, "include") || strings.HasSuffix(name, "file") && strings.Contains(value, "/")):
				refs = append(refs, Ref{File, field, value})
			}
		}
	}
	if spec.Process != nil {
		scan("process.env", spec.Process.Env)
	}
	if spec.Postgres != nil {
		scan("postgres.settings", spec.Postgres.Settings)
	}
	if spec.Redis != nil {
		scan("redis.settings", spec.Redis.Settings)
	}
	byField := uris(spec)
	for _, field := range slices.Sorted(maps.Keys(byField)) {
		refs = append(refs, uriRefs(field, *byField[field])...)
	}
	return refs
}

// uris returns the libvirt URIs of a spec, by field.
func uris(spec forestall.GroupSpec) map[string]*string {
	if spec.Libvirt == nil {
		return nil
	}
	return map[string]*string{"libvirt.uri": &spec.Libvirt.URI, "libvirt.migration.uri": &spec.Libvirt.Migration.URI}
}

// uriRefs lists the sockets and keys in the parameters of a libvirt URI.
func uriRefs(field, uri string) (refs []Ref) {
	_, query, _ := strings.Cut(uri, "?")
	values, _ := url.ParseQuery(query) // the client ignores malformed parameters too
	for _, name := range []string{"socket", "keyfile", "known_hosts", "pkipath"} {
		for _, path := range values[name] {
			refs = append(refs, Ref{File, field, path})
		}
	}
	return refs
}
