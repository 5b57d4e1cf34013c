package allow

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/forestall/forestall/agent/internal/secrets"
	"github.com/forestall/forestall/api/forestall"
)

func TestSpecUsesOnlyItsOwnSecrets(t *testing.T) {
	root := t.TempDir()
	dir := secrets.Dir(filepath.Join(root, "secrets"))
	if err := os.Symlink(dir.Path("other", "app"), filepath.Join(root, "link")); err != nil {
		t.Fatal(err)
	}
	group := func(file string) forestall.GroupSpec {
		return forestall.GroupSpec{ID: "db", Driver: "redis", Redis: &forestall.RedisSpec{PasswordFile: file}}.WithDefaults()
	}
	probe := forestall.ProbeSpec{Name: "write", Type: "redis"}
	for _, files := range [][]string{nil, {}, {root}} {
		p := Policy{Secrets: dir, Lists: Lists{Files: files}}
		resolved, err := p.Restrict(group("secret:app"))
		_, again := p.Restrict(resolved) // a saved spec is checked again
		if err = errors.Join(err, again, p.PermitProbe(group("secret:app"), probe)); err != nil || resolved.Redis.PasswordFile != dir.Path("db", "app") {
			t.Errorf("allow.files %q: own secret at %s: %v", files, resolved.Redis.PasswordFile, err)
		}
		foreign := []string{dir.Path("other", "app"), dir.Path("db", "x") + "/../../other/app"}
		if p.Restricts() {
			foreign = append(foreign, filepath.Join(root, "link"))
		}
		for _, file := range foreign {
			got, err := p.Restrict(group(file))
			if !errors.Is(err, forestall.ErrRefused) || got.Redis.PasswordFile == file || p.PermitProbe(group(file), probe) == nil || p.PermitFile("listen.pass_file", file) == nil {
				t.Errorf("allow.files %q: %s is usable: %v", files, file, err)
			}
		}
	}
	if _, err := (Policy{Secrets: dir, Lists: Lists{Files: []string{}}}).Restrict(group("/etc/password")); err == nil {
		t.Error("allow.files does not apply to other files")
	}
}
