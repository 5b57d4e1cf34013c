package apply

import (
	"testing"

	"github.com/forestall/forestall"
)

func TestApplyWarnsIfTheRouterLocksOutTLSClients(t *testing.T) {
	spec := forestall.GroupSpec{
		Postgres: &forestall.PostgresSpec{HBA: []string{"hostssl all all all scram-sha-256", "host all all all reject"}},
		Listen:   &forestall.ListenSpec{Protocol: forestall.ProtocolPostgres},
	}
	if !routerLocksOutClients(spec) {
		t.Error("no warning with the default listen.tls")
	}
	if spec.Listen.TLS = forestall.TLSPass; routerLocksOutClients(spec) {
		t.Error("a warning with listen.tls: pass")
	}
}
