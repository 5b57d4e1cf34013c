package libvirt

import (
	"strings"
	"testing"
)

func TestStoredDefinitionHasNoSecretAndLocksConsole(t *testing.T) {
	got := withoutSecrets(`<graphics type='vnc' passwd='secret'/>
<graphics type='spice' passwd='secret' passwdValidTo='2040-01-01T00:00:00'/>
<cookies>
  <cookie name='session'>secret</cookie>
</cookies>`)
	if strings.Contains(got, "secret") || strings.Contains(got, "2040") || strings.Count(got, "passwdValidTo='1970") != 2 {
		t.Error(got)
	}
}
