package postgres

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

// A primary that was replaced while its host was down is still recorded as the writer there.
func TestReleasedFormerPrimaryStartsReadOnly(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	one, _ := b.pair(t)
	must(t, one, "CREATE TABLE t (n serial)")
	r, err := stateFile.Read(dirOf(one).Place)
	if err == nil {
		err = dirOf(one).kill(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	former := one
	former.Role = forestall.RoleStandby
	b.Do(t, (*Driver).Release, former)
	if err := new(record).change(dirOf(one), func(restored *record) { *restored = r }); err != nil { // for the helpers and the fixture
		t.Fatal(err)
	}
	if output, err := startWithPgCtl(t, one); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	refusesWrites(t, one)
}
