package process

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestEnvFileParsing(t *testing.T) {
	read := func(text string) ([]string, error) {
		path := filepath.Join(t.TempDir(), "env")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return readEnvFile(path)
	}
	for _, text := range []string{"A=x=$y #z\nB=", "\ufeff# comment\r\n\r\nexport A=\"x=$y #z\"\r\n B = '' \r\n"} {
		if got, err := read(text); err != nil || !slices.Equal(got, []string{"A=x=$y #z", "B="}) {
			t.Errorf("%q: got %q, %v", text, got, err)
		}
	}
	for _, text := range []string{"A=1\nhunter2", "\nA=\"hunter2"} {
		if _, err := read(text); err == nil || !strings.Contains(err.Error(), "line 2") || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q: got %v", text, err)
		}
	}
}
