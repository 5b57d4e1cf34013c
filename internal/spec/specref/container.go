package specref

import (
	"cmp"
	"fmt"

	"github.com/forestall/forestall/api/forestall"
)

// containerRefs lists the image of a process section, and the parts of the node that its containers get.
func containerRefs(p *forestall.ProcessSpec) (refs list) {
	if p == nil || p.Image == "" {
		return nil
	}
	name := cmp.Or(p.Artifact, p.Image)
	if image, err := forestall.ParseImage(name); err == nil {
		name = image.Repository
	}
	refs.add(Image, "process.image", name)
	if p.Container.Privileged {
		refs.add(Privileged, "process.container.privileged", name)
	}
	for i, text := range p.Container.Volumes {
		v, _ := forestall.ParseVolume(text) // an invalid one never starts
		if path, own := v.InData(); !own {
			refs.add(Mount, fmt.Sprintf("process.container.volumes[%d]", i), path)
		}
	}
	return refs
}
