package server

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/forestall/forestall/internal/testkit/bitrot"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/membership"
	"github.com/forestall/forestall/server/internal/trust"
)

func TestFlippedBitInServerFilesIsDetected(t *testing.T) {
	dir := t.TempDir()
	cfg := DefaultConfig()
	cfg.ID, cfg.DataDir = "s1", dir
	if err := InitTrust(filepath.Join(dir, "trust"), "c1", []string{"s1"}); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(filepath.Join(dir, "trust", "operator")); err != nil {
		t.Fatal(err)
	}
	read := func(dir string) (string, error) {
		cfg.DataDir, cfg.TLSDir = dir, filepath.Join(dir, "trust", "s1")
		keys, err := trust.Load(cfg.tlsDir(), cfg.ID, slog.New(slog.DiscardHandler))
		if err != nil {
			return "", err
		}
		s := &membership.Members{DataDir: dir}
		if err := claimDataDir(dir, cfg.ID, "c1"); err != nil {
			return "", err
		}
		if err := s.LoadInitialMembers(); err != nil {
			return "", err
		}
		key, err := keys.Current().Signer().KeyPEM()
		return fmt.Sprintf("%x %s %s %x %s", keys.Identity.Certificate().Leaf.Raw, keys.Current().Signer().CertificatePEM(), key, keys.GossipKey(), s.InitialMembers()), err
	}
	if _, err := read(dir); err != nil { // the first start creates the remaining files
		t.Fatal(err)
	}
	s := &membership.Members{DataDir: dir}
	if err := s.StoreInitialMembers([]consensus.Server{{ID: "s1", Address: "10.0.0.1:7400"}, {ID: "s2", Address: "10.0.0.2:7400"}}); err != nil {
		t.Fatal(err)
	}
	bitrot.Flip(t, dir, read)
}
