package process

import (
	"fmt"
	"os"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/adoption"
	"github.com/forestall/forestall/drivers/internal/dispose"
	"github.com/forestall/forestall/drivers/owned"
)

// checkVolume keeps an instance from starting on the empty mount point of its data volume, where
// it would serve without its files. It records whether this start uses a volume.
func (r *record) checkVolume(ref drivers.Ref) error {
	data := owned.PlaceOf(ref.Dir).Data()
	_, err := os.Stat(data)
	mounted := err == nil && !adoption.OnParentFileSystem(data)
	if r.OnVolume && !mounted && !ref.Spec.ScratchData && dispose.IsEmpty(data+"/") { // the slash follows a link
		return fmt.Errorf("the volume of %s is missing; mount it, or create any file there to start without it", data)
	}
	r.OnVolume = mounted
	return nil
}
