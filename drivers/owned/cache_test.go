package owned

import (
	"os"
	"testing"
)

func TestObserveSharedNoticesEveryChange(t *testing.T) {
	ref := refIn(t)
	for _, port := range []int{80, 80, 81} {
		if _, err := testFile.AdmitAnd(ref, func(r *testRecord) error { r.Port = port; return nil }); err != nil {
			t.Fatal(err)
		}
		if r, _, err := testFile.ObserveShared(ref); err != nil || r.Port != port {
			t.Errorf("port %d, want %d: %v", r.Port, port, err)
		}
	}
	path := PlaceOf(ref.Dir).At(string(testFile))
	if err := os.Truncate(path, 4096); err != nil {
		t.Fatal(err)
	}
	if _, _, err := testFile.ObserveShared(ref); err == nil {
		t.Error("a file with trailing zeros was accepted")
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if r, _, err := testFile.ObserveShared(ref); err != nil || r.Port != 0 {
		t.Errorf("a removed file has port %d: %v", r.Port, err)
	}
}
