package tlsx

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

func TestCertificateIsAvailableWhileItsDiskHangs(t *testing.T) {
	k := keeper(t, authority(t, "c1"), s1, time.Hour)
	path := filepath.Join(k.dir, certFile)
	if err := errors.Join(os.Remove(path), syscall.Mkfifo(path, 0o600)); err != nil { // opening a FIFO blocks
		t.Fatal(err)
	}
	k.checked = time.Time{}
	got := make(chan Identity, 1)
	go func() { got <- k.Identity() }()
	select {
	case id := <-got:
		if id != s1 {
			t.Errorf("got identity %v", id)
		}
	case <-time.After(10 * time.Second):
		t.Error("a handshake would wait for the disk")
	}
	fifo, err := os.OpenFile(path, os.O_RDWR, 0) // ends the blocked read
	if err = errors.Join(err, os.Remove(path), fifo.Close()); err != nil {
		t.Fatal(err)
	}
}
