package specref

import (
	"cmp"
	"encoding/xml"
	"errors"
	"io"
	"net"
	"slices"
	"strings"

	"github.com/forestall/forestall/internal/net/netallow"
)

// sharedDevices give a guest no access to the host's data.
var sharedDevices = []string{"/dev/null", "/dev/random", "/dev/urandom", "/dev/net/tun", "/dev/vhost-net"}

// skippedElements hold text that may look like a path but that the hypervisor does not
// open. The exception is sysinfo of type fwcfg, which passes host files to the guest.
var skippedElements = []string{"metadata", "description", "title", "sysinfo", "resource", "cmdline"}

// DomainRefs lists what the XML of a libvirt domain makes the hypervisor run, open, listen
// on or connect to. It finds paths by their form, so it covers every type of device.
func DomainRefs(field, text string) ([]Ref, error) {
	var refs list
	var open []xml.StartElement
	for d := xml.NewDecoder(strings.NewReader(text)); ; {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			return refs, nil
		}
		if err != nil {
			return nil, err
		}
		switch t := token.(type) {
		case xml.StartElement:
			if slices.Contains(skippedElements, t.Name.Local) && attribute(t, "type") != "fwcfg" {
				if err := d.Skip(); err != nil {
					return nil, err
				}
				continue
			}
			open = append(open, t)
			refs.domainElement(field, open)
		case xml.EndElement:
			open = open[:len(open)-1]
		case xml.CharData:
			if len(open) > 0 {
				refs.domainPath(field, open[len(open)-1].Name.Local, strings.TrimSpace(string(t)))
			}
		}
	}
}

func attribute(e xml.StartElement, name string) string {
	for _, a := range e.Attr {
		if a.Name.Local == name {
			return a.Value
		}
	}
	return ""
}

func (l *list) domainPath(field, element, value string) {
	switch {
	case !strings.HasPrefix(value, "/") && !hasDotDot(value), slices.Contains(sharedDevices, value):
	case slices.Contains([]string{"emulator", "script", "downscript", "binary", "bootloader"}, element):
		l.code(field, value)
	default:
		l.add(File, field, value)
	}
}

// domainElement adds the paths and addresses in the attributes of the innermost open XML
// element.
func (l *list) domainElement(field string, open []xml.StartElement) {
	e, parent := open[len(open)-1], open[max(0, len(open)-2)]
	for _, a := range e.Attr {
		if e.Name.Local != "target" || a.Name.Local != "dir" { // a target's dir is a path in the guest
			l.domainPath(field, e.Name.Local, a.Value)
		}
	}
	address := func(kind, host, port string) {
		if port == "" || port == "-1" {
			port = netallow.Any
		}
		if host != "" {
			l.workloadAddress(kind, field, net.JoinHostPort(host, port))
		}
	}
	switch name := e.Name.Local; {
	case name == "commandline", name == "script" && !strings.HasPrefix(attribute(e, "path"), "/"):
		l.add(Program, field, shell) // QEMU's own options can run programs
	case name == "graphics":
		address(Listen, attribute(e, "listen"), attribute(e, "port"))
	case name == "listen", name == "local":
		address(Listen, attribute(e, "address"), cmp.Or(attribute(e, "port"), attribute(parent, "port")))
	case name == "portForward":
		address(Listen, cmp.Or(attribute(e, "address"), "0.0.0.0"), "")
	case name == "host":
		address(Connect, attribute(e, "name"), attribute(e, "port"))
	case name == "source":
		kind := Connect
		if attribute(e, "mode") == "bind" || attribute(parent, "type") == "server" {
			kind = Listen
		}
		host, port := cmp.Or(attribute(e, "host"), attribute(e, "address")), cmp.Or(attribute(e, "service"), attribute(e, "port"))
		if port != "" {
			address(kind, cmp.Or(host, "0.0.0.0"), port)
		}
	}
}
