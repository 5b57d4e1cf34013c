package forestall

import (
	"errors"
	"testing"
)

func TestUnknownDriverGetsSafeCapabilities(t *testing.T) {
	if c := (GroupSpec{Driver: "mysql"}).Capabilities(); !c.HoldsData || c.Fenceable || c.Synchronous {
		t.Errorf("got %+v", c)
	}
}

func TestValidateNewRejectsUnknownDriverAndUnsupportedKind(t *testing.T) {
	pg := &PostgresSpec{PasswordFile: "/etc/password"}
	for field, spec := range map[string]GroupSpec{
		"driver": {ID: "db", Home: "east", Kind: Database, Driver: "postgers", Postgres: pg},
		"kind":   {ID: "db", Home: "east", Kind: VM, Driver: "postgres", Postgres: pg},
	} {
		got, _ := errors.AsType[FieldErrors](spec.ValidateNew())
		if len(got) != 1 || got[0].Field != field {
			t.Errorf("got %v, want one error for %s", got, field)
		}
	}
}
