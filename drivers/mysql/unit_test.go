package mysql

import (
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/binlog"
	"github.com/forestall/forestall/internal/db/mysqllogin"
)

func TestOnlySupportedVersionsAreAccepted(t *testing.T) {
	for text, want := range map[string]bool{
		"10.11.19-MariaDB-0+deb12u1 for debian-linux-gnu": true, "8.0.36-28": true, "8.4.2 for Linux": true,
		"10.11.6-MariaDB": false, "11.4.2-MariaDB": false, "8.0.25": false, "8.3.0": false, "9.6.0": false, "5.7.44-log": false, "": false,
	} {
		if _, err := parseVersion(text); (err == nil) != want {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestIncompleteBackupIsNeverAccepted(t *testing.T) {
	const whole = "\x00\x00\x00\x02ab\x00\x00\x00\x01c\x00\x00\x00\x00"
	read := func(stream string) ([]byte, error) { return io.ReadAll(&chunkReader{from: strings.NewReader(stream)}) }
	if data, err := read(whole); string(data) != "abc" || err != nil {
		t.Errorf("%q, %v", data, err)
	}
	for size := range len(whole) {
		if _, err := read(whole[:size]); err == nil {
			t.Errorf("accepted the first %d bytes", size)
		}
	}
	if _, err := read(whole[:len(whole)-4] + "\xff\xff\xff\xff"); err == nil {
		t.Error("accepted a failed backup whose error was lost")
	}
	_, err := read(whole[:len(whole)-4] + "\xff\xff\xff\xffdisk full")
	contains(t, err, "disk full")
}

func TestFlippedBitInStateFileIsDetected(t *testing.T) {
	ref := drivers.Ref{Resource: "a", Dir: t.TempDir(), Epoch: 7}
	want, err := stateFile.AdmitAnd(ref, func(r *record) (err error) {
		r.Final, err = binlog.Parse("0-1-5")
		return err
	})
	must(t, err)
	path := filepath.Join(ref.Dir, string(stateFile))
	content, err := os.ReadFile(path)
	must(t, err)
	for i := range content {
		damaged := slices.Clone(content)
		damaged[i] ^= 1
		must(t, os.WriteFile(path, damaged, 0o600))
		if got, err := stateFile.Read(owned.PlaceOf(ref.Dir)); err == nil && !reflect.DeepEqual(got, want) {
			t.Fatalf("byte %d: read %+v", i, got)
		}
	}
}

func TestUnappliedPromotionCountsOnNewTimeline(t *testing.T) {
	st := status{writer: mysqllogin.Row{"timeline": "2"}, upstream: history{Timeline: 3, Since: 10}}
	st.applied, _ = binlog.Parse("0-1-10")
	st.received, _ = binlog.Parse("0-1-10,0-2-15")
	s := server{r: record{Floor: 15}}
	if got := s.standbyState(new(process), st); got.Replayed.String() != "2/0/A" || got.Received.String() != "3/0/F" {
		t.Errorf("%+v", got)
	}
	if s.r.Floor++; s.standbyState(new(process), st).Received.Known() {
		t.Error("a standby that has discarded received transactions reports a position")
	}
}

func TestPreflightBlocksClusters(t *testing.T) {
	for variable, want := range map[string]string{"wsrep_on": "Galera", "group_replication_group_name": "Group Replication"} {
		in := inspection{Wanted: Wanted{Spec: new(forestall.MySQLSpec)}, variables: mysqllogin.Row{variable: "ON"}}
		in.checkSettings()
		if f := in.findings[0]; !f.Blocks || f.Needs != drivers.NotPossible || !strings.Contains(f.Remedy, want) {
			t.Errorf("%+v", f)
		}
	}
}
