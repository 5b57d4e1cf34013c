package snmp

import (
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gosnmp/gosnmp"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/snmp"
	"github.com/forestall/forestall/probes"
)

const uptime = ".1.3.6.1.2.1.1.3.0"

// serve simulates a device with the community "lab" and the given objects. It drops the first
// request.
func serve(t *testing.T, objects map[string]gosnmp.SnmpPDU) string {
	t.Helper()
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		codec := gosnmp.GoSNMP{Version: gosnmp.Version2c, MaxOids: 1}
		b := make([]byte, 1500)
		for lost := false; ; {
			n, from, err := c.ReadFrom(b)
			if err != nil {
				return
			}
			m, err := codec.SnmpDecodePacket(b[:n])
			if err != nil || m.Community != "lab" || !lost {
				lost = true
				continue
			}
			v, ok := objects[m.Variables[0].Name]
			if !ok {
				v = gosnmp.SnmpPDU{Type: gosnmp.NoSuchObject}
			}
			if v.Name == "" {
				v.Name = m.Variables[0].Name
			}
			m.PDUType, m.Variables = gosnmp.GetResponse, []gosnmp.SnmpPDU{v}
			if out, err := m.MarshalMsg(); err == nil {
				c.WriteTo(out, from)
			}
		}
	}()
	t.Cleanup(func() { c.Close(); <-done })
	return c.LocalAddr().String()
}

func TestProbeChecksObjectValue(t *testing.T) {
	address := serve(t, map[string]gosnmp.SnmpPDU{
		uptime:               {Type: gosnmp.TimeTicks, Value: uint32(4200)},
		".1.3.6.1.2.1.1.5.0": {Type: gosnmp.OctetString, Value: "switch-1"},
		".1.3.6.1.2.1.1.7.0": {Name: ".1.3.6.1.2.1.1.8.0", Type: gosnmp.Integer, Value: 1},
	})
	_, port, _ := net.SplitHostPort(address)
	dir := t.TempDir()
	for _, word := range []string{"lab", "other"} {
		if err := os.WriteFile(filepath.Join(dir, word), []byte(word+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		oid, community, expect string
		timeout                time.Duration
		verdict                probes.Verdict
		reason                 string
	}{
		{uptime, "lab", "value == 4200", 3 * time.Second, probes.Pass, "is ⟦4200⟧"},
		{uptime[1:], "lab", "value > 4200", 3 * time.Second, probes.Fail, `value is ⟦4200⟧`},
		{".1.3.6.1.2.1.1.5.0", "lab", "value == switch-1", 3 * time.Second, probes.Pass, "switch-1"},
		{".1.3.6.1.2.1.1.6.0", "lab", "value == 1", 3 * time.Second, probes.Inconclusive, "no such object"},
		{".1.3.6.1.2.1.1.7.0", "lab", "value == 1", 3 * time.Second, probes.Fail, "different object"},
		{uptime, "other", "value > 0", time.Second, probes.Inconclusive, "check the community"},
		{uptime, "none", "value > 0", 3 * time.Second, probes.Inconclusive, "community_file"},
	} {
		r := Probe(t.Context(), probes.Target{Address: "127.0.0.1:80", Spec: forestall.ProbeSpec{
			Type: "snmp", Timeout: forestall.Duration(c.timeout), Expect: []string{c.expect},
			Options: map[string]string{"oid": c.oid, "port": port, "community_file": filepath.Join(dir, c.community)},
		}})
		if r.Verdict != c.verdict || !strings.Contains(r.Reason, c.reason) {
			t.Errorf("%s as %s: %+v, want %s because %s", c.oid, c.community, r, c.verdict, c.reason)
		}
	}
}

func TestUserOptionSelectsSNMPv3(t *testing.T) {
	file := filepath.Join(t.TempDir(), "word")
	if err := os.WriteFile(file, []byte("long enough\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		options map[string]string
		flags   gosnmp.SnmpV3MsgFlags
	}{
		{map[string]string{"user": "u"}, gosnmp.NoAuthNoPriv},
		{map[string]string{"user": "u", "auth_file": file}, gosnmp.AuthNoPriv},
		{map[string]string{"user": "u", "auth_file": file, "privacy_file": file}, gosnmp.AuthPriv},
	} {
		c2, err := snmp.NewClient(t.Context(), "h:1", c.options)
		if err != nil || c2.Version != gosnmp.Version3 || c2.MsgFlags != c.flags {
			t.Errorf("%v: %+v %v", c.options, c2, err)
		}
	}
	for _, kind := range []string{"auth_protocol", "privacy_protocol"} {
		for name := range strings.SplitSeq(forestall.ProbeTypes()["snmp"].Options[kind].Form, "|") {
			c, err := snmp.NewClient(t.Context(), "h:1", map[string]string{"user": "u", "auth_file": file, "privacy_file": file, kind: name})
			if err != nil {
				t.Fatal(err)
			}
			if usm := c.SecurityParameters.(*gosnmp.UsmSecurityParameters); usm.AuthenticationProtocol.String() != name && usm.PrivacyProtocol.String() != name {
				t.Errorf("%s %s is valid in a spec but not implemented", kind, name)
			}
		}
	}
}

func FuzzDecodePacket(f *testing.F) {
	m := gosnmp.SnmpPacket{Version: gosnmp.Version2c, Community: "lab", PDUType: gosnmp.GetResponse, Variables: []gosnmp.SnmpPDU{{Name: uptime, Type: gosnmp.Integer, Value: 1}}}
	b, err := m.MarshalMsg()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Add([]byte("0\x82\xff\xff\x02\x01\x01"))
	f.Fuzz(func(_ *testing.T, b []byte) {
		defer func() { recover() }() // as probes.Run does; decoding must only terminate in bounded memory
		m, err := (&gosnmp.GoSNMP{Version: gosnmp.Version2c, MaxOids: 1}).SnmpDecodePacket(b)
		if err != nil {
			return
		}
		for _, v := range m.Variables {
			if s, err := text(v); err == nil && len(s) > 1<<20 {
				panic(strconv.Itoa(len(s)))
			}
		}
	})
}
