//go:build smoke

package compat

import (
	"bytes"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/migratetest"
)

// settingsFile holds a release's storedSpecs.
const settingsFile = "settings.json.gz"

// changedSettings matches the intended differences, as "STAGE RELEASE PATH". The changelog lists them.
var changedSettings = []*regexp.Regexp{
	// Before 0.3.0, a service that was not given its port never became ready. It is now a worker.
	regexp.MustCompile(` 0\.[12]\.0 portless\.(Digest|EffectiveProbes|Standbys\[0\]\.Tier)`),
	// The migration names the protocol that an early group had by default.
	regexp.MustCompile(` 0\.[1-3]\.0 grpc\.(Digest|Listen\.Protocol|route\.Protocol)`),
	// Feature version 9 gives it the current tolerance, and its next apply the current status codes.
	regexp.MustCompile(`^(raised|reapplied) 0\.[1-3]\.0 [\w-]+\.(Digest\(\)|lease|Policy\.OnFailure\.Grace)$`),
	regexp.MustCompile(`^reapplied 0\.[1-3]\.0 web\..*\.(Status|passes)$`),
	// A single-writer program gets cold standbys by default.
	regexp.MustCompile(` single\.(DefaultTier\(\)|Digest\(\)|Standbys\[0\]\.Tier)$`),
	// An absent migration.tls still means no encryption, until the leader has checked the hosts.
	regexp.MustCompile(`\.Migration\.(Resolved\(\)\.)?TLS$`),
	// These methods described the feature version of a spec, and resolved no setting.
	regexp.MustCompile(`\.(FeatureVersion|Uses(Security|Service|Capacity|Redis)Options|UsesExtendedAdoption|UsesExternalReplication|UsesBackups)\(\)$`),
}

func TestStoredSpecsKeepTheirEffectiveSettings(t *testing.T) {
	eachRelease(t, func(t *testing.T, record string) {
		var released storedSpecs
		check(t, json.Unmarshal(readCompressed(t, record, settingsFile), &released))
		if len(released.Effective) < 500 {
			t.Fatalf("the record has only %d settings", len(released.Effective))
		}
		compare := func(stage string, s fsm.State) {
			now := effectiveSettings(s)
			for _, path := range slices.Sorted(maps.Keys(released.Effective)) {
				if was := released.Effective[path]; now[path] != was && !matchesAny(changedSettings, stage+" "+filepath.Base(record)+" "+path) {
					t.Errorf("once %s, %s is %q instead of %q; keep it in the migration, or add it to changedSettings and the changelog", stage, path, now[path], was)
					delete(released.Effective, path)
				}
			}
		}
		migrated := func(s fsm.State) fsm.State {
			for _, c := range migratetest.Commands(s) {
				s = commit(t, s, c)
			}
			return s
		}
		s := migrated(released.applyTo(t, commit(t, fsm.New(), released.Cluster)))
		compare("upgraded", s)
		released.Cluster.Rules = fsm.Newest
		s = migrated(commit(t, s, released.Cluster))
		compare("raised", s)
		compare("reapplied", released.applyTo(t, s))
	})
}

func sampleSpecs(t *testing.T) []byte {
	data, err := os.ReadFile("testdata/samples.yaml")
	check(t, err)
	var samples any
	check(t, yaml.Unmarshal(data, &samples))
	data, err = json.Marshal(samples)
	check(t, err)
	return data
}

func TestSampleSpecsHaveEverySection(t *testing.T) {
	var samples storedSpecs
	d := json.NewDecoder(bytes.NewReader(sampleSpecs(t)))
	d.DisallowUnknownFields()
	check(t, d.Decode(&samples))
	present := map[reflect.Type]bool{}
	var visit func(v reflect.Value)
	visit = func(v reflect.Value) {
		switch v = reflect.Indirect(v); v.Kind() {
		case reflect.Struct:
			present[v.Type()] = true
			for _, field := range v.Fields() {
				visit(field)
			}
		case reflect.Slice, reflect.Map:
			for _, item := range v.Seq2() {
				visit(item)
			}
		default:
		}
	}
	visit(reflect.ValueOf(samples))
	for section := range specTypes() {
		if !present[section] {
			t.Errorf("testdata/samples.yaml has no %s; add one, so that the next release records its defaults", section)
		}
	}
}

// specTypes returns the types of all sections of groups and environments.
func specTypes() map[reflect.Type]bool {
	all := map[reflect.Type]bool{}
	var visit func(t reflect.Type)
	visit = func(t reflect.Type) {
		switch t.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Map:
			visit(t.Elem())
		case reflect.Struct:
			for f := range t.Fields() {
				if f.Tag.Get("json") != "" {
					all[t] = true
					visit(f.Type)
				}
			}
		default:
		}
	}
	visit(reflect.TypeOf(storedSpecs{}.Groups))
	visit(reflect.TypeOf(storedSpecs{}.Environments))
	return all
}

// recordSettings runs effective_test.go inside a release.
func recordSettings(t *testing.T, released, record string) {
	source, err := os.ReadFile("effective_test.go")
	check(t, err)
	if _, err := os.Stat(filepath.Join(released, "api/forestall")); err != nil { // before 0.4.0
		source = bytes.Replace(source, []byte(module+"/api/forestall"), []byte(module), 1)
	}
	dir := t.TempDir()
	program, file := filepath.Join(dir, "effective_test.go"), filepath.Join(dir, "settings.json")
	check(t, os.WriteFile(program, source, 0o600))
	check(t, os.WriteFile(file, sampleSpecs(t), 0o600))
	output(t, released, "env", "FORESTALL_SETTINGS="+file, "go", "test", "-vet=off", "-count=1", program)
	data, err := os.ReadFile(file)
	check(t, err)
	writeCompressed(t, record, settingsFile, data)
}
