package listeners

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/discovered"
	"github.com/forestall/forestall/internal/testkit/mysqltest"
)

func TestMySQLIsProbedOnItsClientPort(t *testing.T) {
	for bound, want := range map[string]int{
		"127.0.0.1:3306 [::]:33060 [::]:3305":        3306,
		"127.0.0.1:3307 [::]:33070":                  3307,
		"[::]:40000 [::]:33060 [::]:33062 [::]:4567": 40000,
		"[::]:33060": 33060,
	} {
		p := process{program: "mysqld"}
		for a := range strings.FieldsSeq(bound) {
			p.addresses = append(p.addresses, netip.MustParseAddrPort(a))
		}
		if got := portsOf(p.clientAddresses()); !slices.Equal(got, []int{want}) {
			t.Errorf("%s: got %v, want %d", bound, got, want)
		}
	}
}

func TestMySQLPrimaryAndReplicaAreFound(t *testing.T) {
	primary := mysqltest.New(t)
	replica := primary.Standby(t)
	found := map[string]discovered.Finding{}
	for end := time.Now().Add(20 * time.Second); !found[replica.Address].Replica; time.Sleep(50 * time.Millisecond) {
		r, err := Find(nil)
		if err != nil || time.Now().After(end) {
			t.Fatalf("error %v, replica %+v", err, found[replica.Address])
		}
		for _, f := range r.Findings {
			f.Node = forestall.Node{ID: "db-1", Environment: "east"}
			found[f.Address()] = f
		}
	}
	f := found[primary.Address]
	if f.Type != discovered.MySQL || f.Replica || f.Skipped != "" || !strings.Contains(strings.Join(discovered.Notes("db", f), " "), "forestall preflight mysql") {
		t.Fatalf("%+v", f)
	}
	spec := discovered.Spec("db", f).WithDefaults()
	if err := spec.Validate(); err != nil {
		t.Error(err)
	}
	if probes := spec.EffectiveProbes(); len(probes) != 1 || probes[0].Type != "mysql" {
		t.Errorf("every probe must log in: %+v", probes)
	}
}
