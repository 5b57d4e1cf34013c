package virt

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/kdomanski/iso9660"
)

// Seed returns a cloud-init NoCloud image. networkConfig may be empty.
func Seed(instanceID, hostname, userData, networkConfig string) (image []byte, err error) {
	w, err := iso9660.NewWriter()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, w.Cleanup()) }()
	for name, content := range map[string]string{
		"meta-data":      fmt.Sprintf("instance-id: %q\nlocal-hostname: %q\n", instanceID, hostname),
		"user-data":      cmp.Or(userData, "#cloud-config\n{}\n"),
		"network-config": networkConfig,
	} {
		if content == "" {
			continue
		}
		if err := w.AddFile(strings.NewReader(content), name); err != nil {
			return nil, err
		}
	}
	var b bytes.Buffer
	if err := w.WriteTo(&b, "cidata"); err != nil {
		return nil, err
	}
	// QEMU's block copy needs a size that is aligned for direct I/O.
	const alignment = 1 << 20
	b.Write(make([]byte, alignment-b.Len()%alignment))
	return b.Bytes(), nil
}
