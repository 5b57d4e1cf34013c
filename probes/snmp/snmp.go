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
	"time"

	"github.com/gosnmp/gosnmp"

	"github.com/forestall/forestall/probes"
)

// tries are how often the request is sent: networks lose packets.
const tries = 3

// Probe implements the snmp probe type. It uses port 161 unless the port option is
// set. If the device reports that it rejects the credentials, the probe is
// inconclusive.
func Probe(ctx context.Context, t probes.Target) probes.Result { return probes.Run(ctx, t, work) }

func work(ctx context.Context, t probes.Target) (probes.Answer, error) {
	c, err := client(ctx, t)
	if err != nil {
		return probes.Answer{}, err
	}
	if err := c.Connect(); err != nil {
		if _, network := errors.AsType[net.Error](err); !network {
			err = probes.Unclear(err) // invalid options
		}
		return probes.Answer{}, err
	}
	defer c.Conn.Close() //nolint:errcheck // it is not used again
	oid := "." + strings.TrimPrefix(t.Spec.Options["oid"], ".")
	reply, err := c.Get([]string{oid})
	switch {
	case err != nil && rejected(err):
		return probes.Answer{}, probes.Unclear(fmt.Errorf("get %s: %w; check the probe's user, passphrases and protocols", oid, err))
	case err == nil && (reply.Error == gosnmp.AuthorizationError || reply.Error == gosnmp.NoAccess):
		return probes.Answer{}, probes.Unclear(fmt.Errorf("get %s: %v; check the user's access rights and security level", oid, reply.Error))
	case err != nil:
		return probes.Answer{}, fmt.Errorf("get %s: %w", oid, err)
	case reply.Error != gosnmp.NoError:
		return probes.Answer{}, fmt.Errorf("get %s: %v", oid, reply.Error)
	case len(reply.Variables) != 1 || reply.Variables[0].Name != oid:
		return probes.Answer{}, fmt.Errorf("get %s: the response is for a different object", oid)
	}
	value, err := text(reply.Variables[0])
	if err != nil {
		return probes.Answer{}, fmt.Errorf("get %s: %w", oid, err)
	}
	return probes.Answer{Reason: oid + " is " + probes.Line(value), Value: probes.Values(map[string]string{"value": value})}, nil
}

func client(ctx context.Context, t probes.Target) (*gosnmp.GoSNMP, error) {
	port, err := strconv.ParseUint(cmp.Or(t.Spec.Options["port"], "161"), 10, 16)
	if err != nil {
		return nil, probes.Unclear(fmt.Errorf("options.port: %w", err))
	}
	deadline, _ := ctx.Deadline()
	c := &gosnmp.GoSNMP{
		Target: t.Host(), Port: uint16(port), Transport: "udp", Context: ctx, Version: gosnmp.Version2c, MaxOids: 1,
		Timeout: time.Until(deadline) / tries, Retries: tries - 1,
	}
	if strings.Contains(c.Target, ":") {
		c.Transport = "udp6"
	}
	user := t.Spec.Options["user"]
	if user == "" {
		word, err := probes.Secret(t, "community_file")
		c.Community = cmp.Or(word, "public")
		return c, err
	}
	auth, err := probes.Secret(t, "auth_file")
	privacy, more := probes.Secret(t, "privacy_file")
	if err := errors.Join(err, more); err != nil {
		return nil, err
	}
	by := &gosnmp.UsmSecurityParameters{UserName: user, AuthenticationPassphrase: auth, PrivacyPassphrase: privacy}
	c.Version, c.SecurityModel, c.SecurityParameters, c.MsgFlags = gosnmp.Version3, gosnmp.UserSecurityModel, by, gosnmp.NoAuthNoPriv
	if auth != "" {
		c.MsgFlags, by.AuthenticationProtocol = gosnmp.AuthNoPriv, authProtocols[cmp.Or(t.Spec.Options["auth_protocol"], "SHA256")]
	}
	if privacy != "" {
		c.MsgFlags, by.PrivacyProtocol = gosnmp.AuthPriv, privacyProtocols[cmp.Or(t.Spec.Options["privacy_protocol"], "AES")]
	}
	return c, nil
}

var authProtocols = map[string]gosnmp.SnmpV3AuthProtocol{
	"MD5": gosnmp.MD5, "SHA": gosnmp.SHA, "SHA224": gosnmp.SHA224, "SHA256": gosnmp.SHA256, "SHA384": gosnmp.SHA384, "SHA512": gosnmp.SHA512,
}

var privacyProtocols = map[string]gosnmp.SnmpV3PrivProtocol{
	"DES": gosnmp.DES, "AES": gosnmp.AES, "AES192": gosnmp.AES192, "AES256": gosnmp.AES256,
	"AES192C": gosnmp.AES192C, "AES256C": gosnmp.AES256C, // with the Reeder key extension
}

// rejected reports whether the device responded but did not accept the credentials.
func rejected(err error) bool {
	for _, e := range []error{gosnmp.ErrUnknownUsername, gosnmp.ErrWrongDigest, gosnmp.ErrDecryption, gosnmp.ErrUnknownSecurityLevel, gosnmp.ErrUnknownSecurityModels} {
		if errors.Is(err, e) {
			return true
		}
	}
	// A device cannot sign its report of a wrong key, and gosnmp has no error value for that.
	return strings.Contains(err.Error(), "not authentic")
}

// text is a value as people and expectations read it.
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
