package server

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/statetest"
)

func TestOnlyServersThatProvedThemselvesMakeTheCluster(t *testing.T) {
	c := func(id, expect string, age time.Duration, proved bool) claim {
		return claim{Server: consensus.Server{ID: forestall.ServerID(id), Address: id + ":7000"}, expect: expect, since: statetest.Noon.Add(-age), proved: proved}
	}
	three := []claim{c("s1", "3", time.Second, true), c("s2", "3", time.Second, true), c("s3", "3", time.Second, true)}
	other := c("s1", "3", time.Second, true)
	other.Address = "proxy:7000"
	for _, tt := range []struct {
		name   string
		claims []claim
		want   []forestall.ServerID
	}{
		{"nobody", nil, nil},
		{"all that are expected", three, []forestall.ServerID{"s1", "s2", "s3"}},
		{"one is missing", three[:2], nil},
		{"one is only named", append(slices.Clone(three[:2]), c("x9", "3", time.Hour, false)), nil},
		{"one more is named a moment ago", append(slices.Clone(three), c("x9", "3", 9*time.Second, false)), nil},
		{"one more is named for long", append(slices.Clone(three), c("x9", "3", 10*time.Second, false)), []forestall.ServerID{"s1", "s2", "s3"}},
		{"one expects another number", append(slices.Clone(three[:2]), c("s3", "5", time.Second, true)), nil},
		{"there are too many", append(slices.Clone(three), c("s4", "3", time.Second, true)), nil},
		{"two have one id", append(slices.Clone(three[:2]), other), nil},
	} {
		var got []forestall.ServerID
		list, why := first(tt.claims, 3, statetest.Noon)
		for _, s := range list {
			got = append(got, s.ID)
		}
		if !slices.Equal(got, tt.want) || (why == "") != (list != nil) {
			t.Errorf("%s: %v (%s), want %v", tt.name, got, why, tt.want)
		}
	}
}

func TestWhatAServerAgreedToOutlivesARestart(t *testing.T) {
	list := []consensus.Server{{ID: "s1", Address: "s1:7000"}, {ID: "s2", Address: "s2:7000"}}
	s := &Server{cfg: Config{DataDir: t.TempDir()}}
	if err := s.agreedBefore(); err != nil || s.agreedMembers() != "" {
		t.Fatalf("before anything was agreed to: %q, %v", s.agreedMembers(), err)
	}
	if err := s.agree(list); err != nil {
		t.Fatal(err)
	}
	again := &Server{cfg: s.cfg}
	if err := again.agreedBefore(); err != nil || again.agreedMembers() != "s1 at s1:7000, s2 at s2:7000" {
		t.Errorf("after a restart: %q, %v", again.agreedMembers(), err)
	}
	if err := os.WriteFile(s.agreement(), []byte("["), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := (&Server{cfg: s.cfg}).agreedBefore(); err == nil {
		t.Error("what cannot be read was taken for nothing")
	}
}

func TestADataDirectoryIsOneServersAndOneProcesss(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	lock, err := ownDataDir(dir, "s1", "prod")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(filepath.Join(dir, "serf")); err != nil {
		t.Fatal(err)
	}
	if _, err := ownDataDir(dir, "s1", "prod"); err == nil || !strings.Contains(err.Error(), "another server running on this directory") {
		t.Errorf("a second process: %v", err)
	}
	if _, err := os.Stat(filepath.Join(dir, "serf")); !errors.Is(err, os.ErrNotExist) {
		t.Error("the second process touched what is the first one's")
	}
	if err := lock.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := ownDataDir(dir, "s2", "prod"); err == nil || !strings.Contains(err.Error(), "belongs to server s1 of cluster prod") {
		t.Errorf("another server: %v", err)
	}
	again, err := ownDataDir(dir, "s1", "prod")
	if err != nil {
		t.Fatalf("the same server, later: %v", err)
	}
	if err := again.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestALockThatCannotBeMadeIsNobodyElses(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "lock"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := ownDataDir(dir, "s1", "prod"); err == nil || strings.Contains(err.Error(), "another server") {
		t.Errorf("%v", err)
	}
}
