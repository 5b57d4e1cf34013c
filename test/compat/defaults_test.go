//go:build smoke

package compat

import (
	"cmp"
	"encoding/json"
	"errors"
	"go/ast"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Some defaults are resolved inside a driver, a probe or the router, where no spec shows them. This
// file reads them from the source and from the configuration reference.

// defaultsFile holds the result of declaredDefaults for a release.
const defaultsFile = "defaults.json.gz"

// changedDefaults matches the tolerated differences, as "RELEASE NAME".
var changedDefaults = []*regexp.Regexp{
	// Earlier groups keep these, which TestStoredSpecsKeepTheirEffectiveSettings checks.
	regexp.MustCompile(`^0\.[23]\.0 Group (listen\.protocol|policy\.on_failure\.grace|\S+\.status)$`),
	// The leader writes this into the spec of a new group, so no stored spec changes.
	regexp.MustCompile(`^0\.[234]\.0 Group postgres\.tls$`),
	// These differ only in cases that the release did not support.
	regexp.MustCompile(`^0\.2\.0 (Environment provider\.ec2\.subnet|Group listen\.nodes|Server oidc\.scopes)$`),
	// The next release changed these in files that record no release. The changelog lists them.
	regexp.MustCompile(`^0\.2\.0 Server fencing\[\]\.timeout$`),
	regexp.MustCompile(`^0\.3\.0 Agent (self_fence\.timeout|sentinel\.peers)$`),
}

func TestDeclaredDefaultsAreUnchanged(t *testing.T) {
	now := declaredDefaults(t, checkout(t))
	for _, sample := range []string{"Group listen.balance", "drivers defaultLogSize", "snmp option auth_protocol", "virt field Pool"} {
		if now[sample] == nil {
			t.Errorf("the default %q was not found", sample)
		}
	}
	eachRelease(t, func(t *testing.T, record string) {
		var released map[string][]string
		check(t, json.Unmarshal(readCompressed(t, record, defaultsFile), &released))
		for _, name := range slices.Sorted(maps.Keys(released)) {
			for _, was := range released[name] {
				if is := strings.Join(now[name], ", "); is != "" && !slices.Contains(now[name], was) && !matchesAny(changedDefaults, filepath.Base(record)+" "+name) {
					t.Errorf("the default of %s is %s instead of %s; apply a new default only to new groups", name, is, was)
				}
			}
		}
	})
}

var (
	referenceRow = regexp.MustCompile("^\\| `(\\S+)` \\| [^|]* \\| ([^|]+) \\|")
	usesSpecs    = regexp.MustCompile(`^(agent|drivers|probes|routing|server|internal/(.*/)?(virt|snmp|provider|dbstats))/`)
)

// declaredDefaults returns the documented defaults, the constants whose names begin with "default", and
// the constant values that cmp.Or substitutes for a spec field or a probe option.
func declaredDefaults(t *testing.T, root string) map[string][]string {
	all := documentedDefaults(t, root)
	fields := map[string]bool{}
	for section := range specTypes() {
		for f := range section.Fields() {
			fields[f.Name] = true
		}
	}
	constants, fallbacks := map[string]string{}, map[[2]string][]ast.Expr{}
	inspect(t, root, func(file string, n ast.Node) {
		switch n := n.(type) {
		case *ast.GenDecl:
			for _, spec := range n.Specs {
				if v, ok := spec.(*ast.ValueSpec); ok && n.Tok == token.CONST && usesSpecs.MatchString(file) {
					for i, value := range v.Values {
						constants[filepath.Base(filepath.Dir(file))+" "+v.Names[i].Name] = types.ExprString(value)
					}
				}
			}
		case *ast.CallExpr:
			if name := defaultedSetting(n, fields); name != "" && usesSpecs.MatchString(file) {
				key := [2]string{filepath.Base(filepath.Dir(file)), name}
				fallbacks[key] = append(fallbacks[key], n.Args[len(n.Args)-1])
			}
		}
	})
	for name, value := range constants {
		if strings.Contains(strings.ToLower(name), " default") {
			all[name] = []string{value}
		}
	}
	for key, values := range fallbacks {
		for _, e := range values {
			text := types.ExprString(e)
			if text = cmp.Or(constants[key[0]+" "+text], text); constantValue.MatchString(text) {
				all[key[0]+" "+key[1]] = append(all[key[0]+" "+key[1]], text)
			}
		}
	}
	return all
}

var (
	constantValue = regexp.MustCompile(`^([\d"]|(time|forestall|http)\.\w+$)`)
	settingRead   = regexp.MustCompile(`[oO]ptions\["(\w+)"\]$|\.(\w+)(?:\.D\(\))?$`)
)

// defaultedSetting returns the option or field that a call of cmp.Or reads first, or "".
func defaultedSetting(call *ast.CallExpr, fields map[string]bool) string {
	if f, ok := call.Fun.(*ast.SelectorExpr); !ok || f.Sel.Name != "Or" || len(call.Args) < 2 {
		return ""
	}
	switch m := settingRead.FindStringSubmatch(types.ExprString(call.Args[0])); {
	case m == nil:
	case m[1] != "":
		return "option " + m[1]
	case fields[m[2]]:
		return "field " + m[2]
	}
	return ""
}

func documentedDefaults(t *testing.T, root string) map[string][]string {
	all, document := map[string][]string{}, ""
	text, err := os.ReadFile(filepath.Join(root, "docs/reference/config.md"))
	if !errors.Is(err, fs.ErrNotExist) { // 0.1.0 has no reference
		check(t, err)
	}
	for line := range strings.Lines(string(text)) {
		if heading, ok := strings.CutPrefix(line, "## "); ok {
			document = strings.TrimSpace(heading)
		} else if m := referenceRow.FindStringSubmatch(line); m != nil && m[2] != "required" && document != "Probe options" {
			all[document+" "+m[1]] = []string{m[2]}
		}
	}
	return all
}
