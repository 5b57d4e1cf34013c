package proxy

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/forestall/forestall"
)

func copiesOf(t *testing.T, p *Proxy, name string) forestall.MirrorStats {
	t.Helper()
	if c := counts(t, p, name).Copies; c != nil {
		return *c
	}
	return forestall.MirrorStats{}
}

func mirrorAt(address string) forestall.Endpoint {
	return forestall.Endpoint{Resource: "new", Address: address, Mirror: true}
}

func TestCopiesOfReadsAloneGoToAMirrorAndNobodyGetsItsAnswers(t *testing.T) {
	old, fresh := newSite(t, "old"), newSite(t, "new")
	p, _, ask := browse(t, time.Second, mirrorAt(at(fresh)), end("old", at(old), 100))
	for range 5 {
		for _, c := range []struct{ method, body, want string }{{"GET", "", "200 old127.0.0.1"}, {"HEAD", "", "200 "}, {"POST", "!", "200 old127.0.0.1!"}, {"GET", "?", "200 old127.0.0.1?"}} {
			if got := ask(c.method, c.body); got != c.want {
				t.Fatalf("%s %q: %s", c.method, c.body, got)
			}
		}
	}
	until(t, func() bool { return copiesOf(t, p, "new").Total == 10 })
	c := copiesOf(t, p, "new")
	if fresh.asked.Load() != 10 || c.Failed != 0 || c.Without != 0 || len(c.Took) != 10 || len(c.Reads) != 10 || c.Took[9] <= 0 || c.Reads[9] <= 0 {
		t.Errorf("%d copies, and it says %+v", fresh.asked.Load(), c)
	}
	if s := counts(t, p, "new"); s.Total != 0 || s.Failed != 0 {
		t.Errorf("copies count as work: %+v", s)
	}

	fresh.fails.Store(true)
	if got := ask("GET", ""); got != "200 old127.0.0.1" {
		t.Error(got)
	}
	until(t, func() bool { return copiesOf(t, p, "new").Failed == 1 })
	fresh.fails.Store(false)
	old.fails.Store(true)
	if got := ask("GET", ""); !strings.HasPrefix(got, "503") {
		t.Error(got)
	}
	until(t, func() bool { return copiesOf(t, p, "new").Without == 1 })
}

func TestAMirrorGetsAsMuchAsOneOfThoseThatWork(t *testing.T) {
	a, b, fresh := newSite(t, "a"), newSite(t, "b"), newSite(t, "new")
	p, _, ask := browse(t, time.Second, end("a", at(a), 50), end("b", at(b), 50), mirrorAt(at(fresh)))
	for range 20 {
		ask("GET", "")
	}
	until(t, func() bool { return copiesOf(t, p, "new").Total == 10 })
	if got := fresh.asked.Load(); got != 10 {
		t.Errorf("%d copies of 20 reads that went to two", got)
	}
}

func TestAMirrorThatHangsOrIsGoneKeepsNobodyWaiting(t *testing.T) {
	old := newSite(t, "old")
	var hanging atomic.Int64
	over := make(chan struct{})
	stuck := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		hanging.Add(1)
		<-over
	}))
	defer stuck.Close()
	defer close(over)
	for _, address := range []string{stuck.Listener.Addr().String(), closedPort(t)} {
		_, _, ask := browse(t, time.Second, mirrorAt(address), end("old", at(old), 100))
		began := time.Now()
		for range 3 * copiesAtOnce {
			if got := ask("GET", ""); got != "200 old127.0.0.1" {
				t.Fatal(got)
			}
		}
		if took := time.Since(began); took > copyWithin/2 {
			t.Errorf("callers waited %s", took)
		}
	}
	if got := hanging.Load(); got == 0 || got > copiesAtOnce {
		t.Errorf("%d copies at once, want at most %d", got, copiesAtOnce)
	}
}

// TestACopyMayTakeAsLongAsItsReadDid: a long poll says nothing of either release.
func TestACopyMayTakeAsLongAsItsReadDid(t *testing.T) {
	var m mirror
	m.add(answered{took: copyWithin + time.Second}, answered{took: copyWithin, failed: true})
	if c := m.status(); c != nil {
		t.Errorf("it counts: %+v", *c)
	}
	m.add(answered{took: time.Second}, answered{took: copyWithin, failed: true})
	if c := m.status(); c == nil || c.Failed != 1 {
		t.Errorf("who takes longer than the read does not fail: %+v", c)
	}
}
