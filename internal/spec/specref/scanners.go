package specref

import (
	"fmt"
	"maps"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// scanner adds the references in one value that a driver declares.
type scanner func(refs *list, spec forestall.GroupSpec, v forestall.RestrictedValue)

// scanners has an entry for each forestall.RestrictedValue.Syntax.
var scanners = map[string]scanner{
	Listen:             scanText(func(refs *list, field, address string) { refs.add(Listen, field, address) }),
	Connect:            scanText(func(refs *list, field, address string) { refs.add(Connect, field, address) }),
	"libvirt-uri":      scanText((*list).libvirtURI),
	"environment-file": scanText(func(refs *list, field, path string) { refs.include(field, path, envFile(field)) }),
	"environment": func(refs *list, spec forestall.GroupSpec, v forestall.RestrictedValue) {
		eachSetting(v, func(field, name, value string) { refs.variable(field, name+"="+expand(spec, value)) })
	},
	"postgresql.conf": func(refs *list, _ forestall.GroupSpec, v forestall.RestrictedValue) {
		eachSetting(v, func(field, name, value string) { refs.postgresSetting(field, "", name, value) })
	},
	"pg_hba.conf": func(refs *list, _ forestall.GroupSpec, v forestall.RestrictedValue) {
		refs.accessRules(func(i int) string { return fmt.Sprintf("%s[%d]", v.Field, i) }, "", v.Lines)
	},
	"my.cnf": func(refs *list, _ forestall.GroupSpec, v forestall.RestrictedValue) {
		eachSetting(v, refs.mysqlSetting)
	},
	"redis-modules": func(refs *list, _ forestall.GroupSpec, v forestall.RestrictedValue) {
		for i, module := range v.Lines {
			refs.redisSetting(fmt.Sprintf("%s[%d]", v.Field, i), "loadmodule", module)
		}
	},
	"redis.conf": func(refs *list, _ forestall.GroupSpec, v forestall.RestrictedValue) {
		eachSetting(v, refs.redisSetting)
	},
}

// scan adds the references in v. A value without a scanner is assumed to run any program.
func (l *list) scan(spec forestall.GroupSpec, v forestall.RestrictedValue) {
	if scan, ok := scanners[v.Syntax]; ok {
		scan(l, spec, v)
	} else {
		l.add(Program, v.Field, shell)
	}
}

func scanText(scan func(refs *list, field, text string)) scanner {
	return func(refs *list, _ forestall.GroupSpec, v forestall.RestrictedValue) { scan(refs, v.Field, v.Text) }
}

func eachSetting(v forestall.RestrictedValue, scan func(field, name, value string)) {
	for _, name := range slices.Sorted(maps.Keys(v.Settings)) {
		scan(v.Field+"."+name, name, v.Settings[name])
	}
}
