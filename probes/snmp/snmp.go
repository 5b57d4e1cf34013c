// Package snmp probes a device by reading one SNMP object. It uses version 3 if the
// user option is set, and version 2c otherwise.
package snmp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"syscall"

	"github.com/gosnmp/gosnmp"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/snmp"
	"github.com/forestall/forestall/probes"
)

// Probe implements the snmp probe type. Unless the port option is set, it uses port 161
// or the port at which the group is polled.
// The probe is inconclusive if the device is reachable but cannot be read: it rejects or ignores
// the credentials, its SNMP agent is stopped, or it responds too slowly.
func Probe(ctx context.Context, t probes.Target) probes.Result { return probes.Run(ctx, t, work) }

func work(ctx context.Context, t probes.Target) (a probes.Answer, err error) {
	address := net.JoinHostPort(t.Host(), "161")
	settings, polled := t.Group.Polling()
	if polled {
		address = t.Address
		if settings.Port != 0 {
			address = net.JoinHostPort(t.Host(), strconv.Itoa(settings.Port))
		}
	}
	responded := false
	err = snmp.Session(ctx, address, t.Spec.Options, func(c *gosnmp.GoSNMP) (err error) {
		if t.Spec.Name == forestall.DefaultProbeName {
			endpoint, _ := t.Group.Endpoint(t.Resource)
			a.Reason = "the device responds"
			checker := snmp.Shared.Checker(string(t.Resource), t.Address)
			checker.AcceptDormant.Store(settings.AcceptDormant)
			return checker.Check(c, endpoint.Interfaces)
		}
		c.OnRecv = func(*gosnmp.GoSNMP) { responded = true }
		a, err = read(c, "."+strings.TrimPrefix(t.Spec.Options["oid"], "."))
		return err
	})
	switch {
	case err == nil:
	case errors.Is(err, snmp.ErrConfig), errors.Is(err, snmp.ErrIncomplete):
		err = probes.Unclear(err)
	case errors.Is(err, syscall.ECONNREFUSED):
		err = probes.Unclear(fmt.Errorf("%s is reachable, but its SNMP port is closed; start its SNMP agent: %w", t.Host(), err))
	case errors.Is(err, snmp.ErrDown): // also if the deadline interrupted a search for other interfaces
		err = probes.Failed(forestall.ProbeWrongResponse, err)
	case !responded:
		err = probes.Failed(forestall.ProbeNoConnection, err)
	}
	return a, err
}

func read(c *gosnmp.GoSNMP, oid string) (probes.Answer, error) {
	object, getErr := snmp.Get(c, oid)
	if object.Type == gosnmp.NoSuchObject { // a row that has disappeared is a NoSuchInstance
		return probes.Answer{}, fmt.Errorf("%w: get %s: there is no such object; check the OID and the device's view", snmp.ErrConfig, oid)
	}
	value, err := text(object)
	if err = cmp.Or(getErr, err); err != nil {
		return probes.Answer{}, fmt.Errorf("get %s: %w", oid, err)
	}
	return probes.Answer{Reason: oid + " is " + probes.Quote(value), Value: probes.Values(map[string]string{"value": value})}, nil
}

// text formats an SNMP value for display and for expectations.
func text(v gosnmp.SnmpPDU) (string, error) {
	switch x := v.Value.(type) {
	case []byte:
		return string(x), nil
	case string:
		return x, nil
	case nil:
		return "", errors.New("there is no such object")
	case net.IP:
		return x.String(), nil
	}
	return fmt.Sprint(v.Value), nil
}
