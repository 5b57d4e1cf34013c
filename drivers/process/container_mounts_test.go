package process

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/engine"
)

func TestAnonymousVolumeMayNotHidePartOfAMount(t *testing.T) {
	var image engine.Image
	image.Config.Volumes = map[string]struct{}{"/var/lib/app": {}}
	for target, accepted := range map[string]bool{"/var/lib": false, "/var/lib/app": true, "/var/li": true} {
		container := forestall.ContainerSpec{Volumes: []string{t.TempDir() + ":" + target}}
		spec := forestall.GroupSpec{ScratchData: true, Process: &forestall.ProcessSpec{Container: container}}
		if err := checkMounts(spec, image); (err == nil) != accepted {
			t.Errorf("a mount at %s: got %v", target, err)
		}
	}
}
