package leave

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestArchiveKeepsNoKeysOrSecrets(t *testing.T) {
	archive := t.TempDir()
	kept := map[string]bool{
		"etc/forestall/server.yaml": true, "etc/forestall/tls/ca.crt": true, "etc/forestall/tls/site.key": true, "server/audit/2027-01-05.jsonl": true,
		"etc/forestall/tls/ca.key": false, "etc/forestall/tls/keyring.json": false, "etc/forestall/tls.~1~/gossip.key": false,
		"server/raft/raft.db": false, "server/s1.2/tls/ca.key": false, "server/federation.old/raft/raft.db": false, "root/prod/node.key": false,
		"agent/secrets/orders/app": false, "agent/workload/server.pem": false, "agent/assignment": false,
	}
	for name := range kept {
		path := filepath.Join(archive, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if err := deleteSecrets(archive); err != nil {
		t.Fatal(err)
	}
	for name, want := range kept {
		if exists(filepath.Join(archive, name)) != want {
			t.Errorf("%s: want kept: %t", name, want)
		}
	}
}
