package agent

import "testing"

func TestSentinelConfigurationIsValidated(t *testing.T) {
	for want, change := range map[string]func(*Sentinel){
		"":                          func(*Sentinel) {},
		"sentinel.listen":           func(s *Sentinel) { s.Listen = "26379" },
		"sentinel.masters":          func(s *Sentinel) { s.Masters = nil },
		"sentinel.masters[0].name":  func(s *Sentinel) { s.Masters[0].Name = "my master" },
		"sentinel.masters[1].name":  func(s *Sentinel) { s.Masters[0].Name = "jobs" },
		"sentinel.masters[1].group": func(s *Sentinel) { s.Masters[1].Group = "cache" },
		"sentinel.peers[0]":         func(s *Sentinel) { s.Peers = []string{"west-1"} },
		"sentinel.key_file":         func(s *Sentinel) { s.CertFile = "/c" },
	} {
		s, got := Sentinel{Listen: "127.0.0.1:26379", Masters: []SentinelMaster{{"cache", "mymaster"}, {Group: "jobs"}}}, ""
		change(&s)
		if s.check(func(field, _, _ string) { got += field }); got != want {
			t.Errorf("rejected %q, want %q", got, want)
		}
	}
}
