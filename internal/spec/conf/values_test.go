package conf

import (
	"reflect"
	"strings"
	"testing"
)

func TestCommonSpellingsOfValues(t *testing.T) {
	const clean = `schema: forestall.group/v1
id: shop
kind: service
driver: process
writer_policy: multi
instances: 2
home: east
process:
  command: [Shop]
  limits: {memory: 256MiB, disk: 256MB}
probes: [{name: port, type: tcp}]
standbys: [{environment: west, when: {always: true}}]
policy:
  activate: 85
  cool_down: 90m
`
	want, err := DecodeGroup("clean", []byte(clean))
	if err != nil || want.Process.Command[0] != "Shop" {
		t.Fatal(want, err)
	}
	for to, from := range map[string]string{
		"256Mi": "256MiB", "256 mb": "256MB", "90min": "90m", "1 hour 30 minutes": "90m", "85%": "85", `"85"`: "85", "85.0": "85",
		"yes": "true", "Service": "service", "TCP": "tcp", "\r\n": "\n", "\ufeffschema": "schema",
	} {
		if got, err := DecodeGroup(to, []byte(strings.ReplaceAll(clean, from, to))); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q differs from %q: %v", to, from, err)
		}
	}
	for to, from := range map[string]string{"instances: 2%": "instances: 2", "85.5": "85", "256m": "256MiB", "maybe": "true"} {
		if _, err := DecodeGroup(to, []byte(strings.ReplaceAll(clean, from, to))); err == nil {
			t.Errorf("%q was accepted", to)
		}
	}
}

func TestDriverKeywordsAreCaseInsensitive(t *testing.T) {
	for path, want := range map[string]string{"postgres.sslmode": "word", "libvirt.warm": "word", "postgres.user": "Word", "": "Word"} {
		if got := foldKeyword("Word", reflect.TypeFor[string](), path); got != want {
			t.Errorf("%q: got %q, want %q", path, got, want)
		}
	}
}
