package agent

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/forestall/forestall"
)

func TestAGoodFileIsReadOverTheDefaults(t *testing.T) {
	c, err := Load("testdata/good.yaml")
	if err == nil {
		err = c.Check()
	}
	if err != nil {
		t.Fatal(err)
	}
	if c.Node != "east-1" || c.MemoryLimit != 48<<20 || c.Slots != 8 || c.GCPercent != 50 || c.LogLevel != "info" || len(c.Servers) != 3 || c.HAProxy.Backends[0].OnDrift != DriftReassert {
		t.Errorf("got %+v", c)
	}
}

// Every bad file says in its own comments what must be said of it.
func TestABadFileIsRefusedWithEveryFaultAndItsRemedy(t *testing.T) {
	files, err := filepath.Glob("testdata/bad/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	for _, name := range files {
		t.Run(filepath.Base(name), func(t *testing.T) {
			c, err := Load(name)
			if err == nil {
				err = c.Check()
			}
			if _, ok := errors.AsType[forestall.FieldErrors](err); !ok {
				t.Fatalf("got %v (%T)", err, err)
			}
			text, rerr := os.ReadFile(name)
			if rerr != nil {
				t.Fatal(rerr)
			}
			wants := 0
			for line := range strings.Lines(string(text)) {
				want, ok := strings.CutPrefix(strings.TrimSpace(line), "# want: ")
				if !ok {
					continue
				}
				wants++
				if !strings.Contains(err.Error(), want) {
					t.Errorf("no %q in\n%v", want, err)
				}
			}
			if strings.Contains(name, "values") && strings.Count(err.Error(), "\n")+1 != wants {
				t.Errorf("%d faults wanted, got\n%v", wants, err)
			}
		})
	}
}

func TestDocumentedIntegrationsAreValid(t *testing.T) {
	page, err := os.ReadFile("../docs/routing.md")
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(page), "\n## Integrations\n")
	blocks := 0
	for _, after := range strings.Split(text, "```yaml\n")[1:] {
		block, _, _ := strings.Cut(after, "```")
		blocks++
		file := filepath.Join(t.TempDir(), "agent.yaml")
		head := "schema: forestall.agent/v1\nnode: n\naddress: 10.0.1.1\ndata_dir: /d\nservers: [\"s:7400\"]\n"
		if err := os.WriteFile(file, []byte(head+block), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := Load(file)
		if err == nil {
			err = c.Check()
		}
		if err != nil {
			t.Errorf("%v in\n%s", err, block)
		}
	}
	if blocks != 6 {
		t.Errorf("%d blocks, want 6: xds, dns, dns_updates, virtual_ips, hooks and haproxy", blocks)
	}
}

func TestTheTokenComesFromTheFileBeforeTheEnvironment(t *testing.T) {
	t.Setenv("FORESTALL_JOIN_TOKEN", "of-the-environment")
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte(" of-the-file\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for want, c := range map[string]Config{
		"given":              {JoinToken: "given", JoinTokenFile: file},
		"of-the-file":        {JoinTokenFile: file},
		"of-the-environment": {},
	} {
		if got, err := c.token(); got != want || err != nil {
			t.Errorf("got %q, %v; want %q", got, err, want)
		}
	}
	t.Setenv("FORESTALL_JOIN_TOKEN", "")
	if _, err := (Config{}).token(); !errors.Is(err, errNoToken) {
		t.Errorf("without any: %v", err)
	}
	if _, err := (Config{JoinTokenFile: file + ".gone"}).token(); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("without its file: %v", err)
	}
}

func TestWhereAnAgentListensForOthersAndWhereTheyAskIt(t *testing.T) {
	for _, c := range []struct{ address, peer, listen, told string }{
		{"10.0.0.7", "", ":7600", "10.0.0.7:7600"},
		{"127.0.0.1", "", "127.0.0.1:7600", "127.0.0.1:7600"},
		{"10.0.0.7", "0.0.0.0:99", "0.0.0.0:99", "10.0.0.7:99"},
		{"10.0.0.7", ":99", ":99", "10.0.0.7:99"},
		{"db.example", "10.0.0.7:99", "10.0.0.7:99", "10.0.0.7:99"},
	} {
		listen, told := Config{Address: c.address, Peer: c.peer}.peerAddresses()
		if listen != c.listen || told != c.told {
			t.Errorf("%s, %q: listens on %s and tells %s; want %s and %s", c.address, c.peer, listen, told, c.listen, c.told)
		}
	}
}
