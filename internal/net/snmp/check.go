package snmp

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gosnmp/gosnmp"
)

// ErrIncomplete marks a check in which the device responded, but its interfaces could
// not be read. That is no sign of a forwarding failure.
var ErrIncomplete = errors.New("the device responds, but the state of its interfaces is not known yet")

// errDown marks an interface that the device reports as down.
var errDown = errors.New("down")

// Checker checks the interfaces of one device. It remembers their rows, so that a check
// normally takes one request, however many interfaces the device has. The zero value is
// ready to use. It is not safe for concurrent use.
type Checker struct {
	rows map[string]string // by interface name
	// On a large or slow device, the search for the interfaces' table rows may span several
	// checks.
	search *cursor
	found  table
}

// Check returns nil if the device responds and the named interfaces are up.
func (k *Checker) Check(c *gosnmp.GoSNMP, interfaces []string) error {
	responded := false
	c.OnRecv = func(*gosnmp.GoSNMP) { responded = true }
	err := k.check(c, interfaces)
	if err != nil && responded && !errors.Is(err, errDown) && !errors.Is(err, ErrConfig) {
		return fmt.Errorf("%w: %w", ErrIncomplete, err)
	}
	return err
}

func (k *Checker) check(c *gosnmp.GoSNMP, interfaces []string) error {
	if !slices.ContainsFunc(interfaces, k.known) {
		if _, err := Get(c, sysUpTime+".0"); err != nil {
			return err
		}
	}
	if err := k.readKnown(c, interfaces); err != nil {
		return err
	}
	if missing := slices.DeleteFunc(slices.Clone(interfaces), k.known); len(missing) > 0 {
		return k.locate(c, missing)
	}
	k.search, k.found = nil, nil
	return nil
}

func (k *Checker) known(name string) bool { return k.rows[name] != "" }

// readKnown checks the interfaces whose rows are known. It forgets a row that now
// describes another interface, as after a reboot.
func (k *Checker) readKnown(c *gosnmp.GoSNMP, interfaces []string) error {
	known := slices.DeleteFunc(slices.Clone(interfaces), func(name string) bool { return !k.known(name) })
	var rows []string
	for _, name := range known {
		rows = append(rows, k.rows[name])
	}
	t := table{}
	if err := t.get(c, rows, ifName, ifDescr, ifOperStatus); err != nil {
		return err
	}
	for i, name := range known {
		switch row := rows[i]; {
		case !strings.EqualFold(t.text(ifName, row), name) && !strings.EqualFold(t.text(ifDescr, row), name):
			delete(k.rows, name)
		case !t.up(row):
			return fmt.Errorf("interface %s is %w", name, errDown)
		}
	}
	return nil
}

// locate finds the SNMP table row of each named interface, and checks the interfaces' status.
func (k *Checker) locate(c *gosnmp.GoSNMP, interfaces []string) error {
	if k.search == nil {
		k.found = table{}
		k.search = k.found.begin(ifName, ifDescr, ifOperStatus)
	}
	err := k.found.resume(c, k.search)
	if err != nil && !errors.Is(err, errBadTable) {
		return err
	}
	t := k.found
	if k.search, k.found = nil, nil; err != nil {
		return err
	}
	if k.rows == nil {
		k.rows = map[string]string{}
	}
	var unknown error
	for _, name := range interfaces {
		k.rows[name], err = t.find(name)
		unknown = cmp.Or(unknown, err)
	}
	return cmp.Or(k.readKnown(c, interfaces), unknown) // the states in t may be outdated
}
