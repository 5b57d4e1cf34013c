package setup

import (
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	t.Setenv("FORESTALL_JOIN_TOKEN", "id."+strings.Repeat("a", 52)+"."+strings.Repeat("0", 64)+"\n")
	for args, want := range map[string]string{
		"-servers s1,s2:7,::1,[::1]:8 -address [::1]": "[s1:7400 s2:7 [::1]:7400 [::1]:8] [::1]:7500 <nil>",
		"-servers s1 -address 192.0.2.77":             "0.0.0.0:7500 <nil>",
		"-servers https://s1:7400":                    "use HOST or HOST:PORT",
		"-servers s1 -address e1:7500":                "leave out the port",
		"-servers s1 -address 0.0.0.0":                "cannot connect to 0.0.0.0",
		"-servers s1 -token TOKEN":                    "forestall token create",
		"-address e1":                                 "-servers is required",
		"s1":                                          "only flags",
	} {
		h := &Host{Role: "agent", Out: io.Discard}
		flags := h.Flags("join", "node", "data")
		flags.SetOutput(io.Discard)
		err := h.Parse(t.Context(), flags, append([]string{"-config", filepath.Join(t.TempDir(), "agent.yaml")}, strings.Fields(args)...))
		if got := fmt.Sprintln(h.Servers, h.Gossip(), err); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", args, got, want)
		}
	}
}
