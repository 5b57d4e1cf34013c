package postgres

import (
	"errors"
	"io/fs"
	"os"

	"github.com/forestall/forestall/drivers/internal/adoption"
	"github.com/forestall/forestall/drivers/internal/dbserver"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/drivers/owned"
)

// An adopted server that needs a new base backup keeps its paths, port and configuration
// files. The backup is written next to the data directory and then replaces it.

func (ad adopted) staging() string { return ad.Data + ".forestall-copy" }

// stageCopy links p.copy to an empty directory beside the data directory. It fails if
// the data directory cannot be renamed.
func (ad adopted) stageCopy(p resourceDir, a owned.Account) error {
	if !adoption.OnParentFileSystem(ad.Data) {
		return errors.New(ad.Data + " is missing or is a mount point")
	}
	if err := saveHostFiles(p, ad.files(), a); err != nil {
		return err
	}
	if err := prereq.AsAccount(a, func() error { return errors.Join(os.RemoveAll(ad.staging()), os.Mkdir(ad.staging(), 0o700)) }); err != nil {
		return err
	}
	return os.Symlink(ad.staging(), p.copy())
}

// installCopy replaces the data directory with the staged copy. The operator's
// original data is renamed and kept; a copy that Forestall made earlier is removed.
func installCopy(p resourceDir, r *record, a owned.Account) error {
	ad := *r.Adopted
	if err := restoreHostFiles(p, ad.staging(), a); err != nil {
		return err
	}
	err := prereq.AsAccount(a, func() (err error) {
		if ad.Copied {
			err = os.RemoveAll(ad.Data)
		} else {
			err = fs.ErrExist
			for kept := ad.Data + originalSuffix; errors.Is(err, fs.ErrExist); kept += "~" {
				err = os.Rename(ad.Data, kept)
			}
		}
		if err != nil {
			return err
		}
		return errors.Join(os.Rename(ad.staging(), ad.Data), dbserver.SyncDir(ad.Data+"/.."))
	})
	if err != nil {
		return err
	}
	ad.Copied = true
	if err := r.change(p, func(r *record) { r.Adopted = &ad }); err != nil {
		return err
	}
	return errors.Join(os.Remove(p.copy()), os.Symlink(ad.Data, p.Data()), dbserver.SyncDir(p.String()))
}
