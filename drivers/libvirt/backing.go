package libvirt

import (
	"encoding/binary"
	"io"
	"os"
	"path/filepath"
	"strings"

	"libvirt.org/go/libvirtxml"
)

// maxChain is libvirt's limit on the length of a backing chain. It also ends a loop.
const maxChain = 200

// backingChain returns the paths of the images on which the drive's image at path depends. Like
// libvirt, it follows the definition as far as that lists the chain, and then the image headers.
func (v *vm) backingChain(drive libvirtxml.DomainDisk, path string) (chain []string) {
	qcow2 := drive.Driver != nil && drive.Driver.Type == "qcow2"
	for layer := drive.BackingStore; layer != nil; layer = layer.BackingStore {
		path, _ = v.sourcePath(layer.Source) // empty at the end of the chain
		qcow2 = layer.Format != nil && layer.Format.Type == "qcow2"
		if path != "" {
			chain = append(chain, path)
		}
	}
	for qcow2 && len(chain) < maxChain {
		if path, qcow2 = backingFile(path); path != "" {
			chain = append(chain, path)
		}
	}
	return chain
}

// backingFile returns the backing file of a qcow2 image, and whether the image declares it to
// be qcow2 too. It returns "" if the image is unreadable or has no local backing file.
func backingFile(image string) (path string, qcow2 bool) {
	f, err := os.Open(image)
	if err != nil {
		return "", false
	}
	defer f.Close()
	head := make([]byte, 8<<10)
	n, _ := io.ReadFull(f, head)
	offset, size := binary.BigEndian.Uint64(head[8:]), uint64(binary.BigEndian.Uint32(head[16:]))
	if string(head[:4]) != "QFI\xfb" || offset == 0 || size == 0 || offset > uint64(n) || offset+size > uint64(n) {
		return "", false
	}
	path = string(head[offset : offset+size])
	if first, _, _ := strings.Cut(path, "/"); strings.Contains(first, ":") { // a protocol, such as nbd: or json:
		return "", false
	}
	if !filepath.IsAbs(path) {
		path = image[:strings.LastIndex(image, "/")+1] + path // not cleaned, because .. may follow a symbolic link
	}
	const formatExtension = "\xe2\x79\x2a\xca\x00\x00\x00\x05qcow2" // type, length and value
	return path, strings.Contains(string(head[:offset]), formatExtension)
}
