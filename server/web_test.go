package server

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
)

func TestWebConfigRejectsUnsafeOrIgnoredSettings(t *testing.T) {
	for config, want := range map[WebConfig]string{
		{}:                         "",
		{Listen: "127.0.0.1:7480"}: "",
		{Listen: ":443", CertFile: "c", KeyFile: "k", URL: "https://ui.example.com/"}: "",
		{Listen: ":7480"}:                      "web.listen",
		{CertFile: "c", KeyFile: "k"}:          "web.listen",
		{Listen: ":443", CertFile: "c"}:        "web.key_file",
		{URL: "https://example.com/forestall"}: "web.url",
	} {
		got := ""
		config.check(func(field, _, _ string) { got += field })
		if got != want {
			t.Errorf("%+v: error for %q, want %q", config, got, want)
		}
	}
}

func TestWebCertificateIsRenewedWithoutRestart(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "trust")
	if err := InitTrust(dir, "test", []string{"old", "new", "other"}); err != nil {
		t.Fatal(err)
	}
	web := WebConfig{CertFile: filepath.Join(dir, "old", "node.crt"), KeyFile: filepath.Join(dir, "old", "node.key")}
	config, err := web.tlsConfig(slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	first, _ := config.GetCertificate(nil)
	for i, file := range []string{web.CertFile, web.KeyFile} {
		if err := os.Rename(filepath.Join(dir, "new", filepath.Base(file)), file); err != nil {
			t.Fatal(err)
		}
		got, err := config.GetCertificate(nil)
		if err != nil || got.Leaf.Equal(first.Leaf) != (i == 0) {
			t.Errorf("wrong certificate after %d of 2 files were replaced: %v", i+1, err)
		}
	}
}
