package binlog

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

const uuid = "3e11fa47-71ca-11e1-9e33-c80aa9429562"

func parse(t *testing.T, texts ...string) Set {
	t.Helper()
	s, err := Parse(texts...)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestNotations(t *testing.T) {
	for text, count := range map[string]uint64{
		"": 0, uuid + ":1-5:7": 6, strings.ToUpper(uuid) + ":1-2,\n" + uuid + ":4#12:3#11": 4, uuid + ":1-3:batch:1-2": 5, "0-2-9,0-1-5,7-1-3": 12,
	} {
		if s := parse(t, text); s.Count() != count || !reflect.DeepEqual(parse(t, s.String()), s) {
			t.Errorf("%q: %s has %d transactions, want %d", text, s, s.Count(), count)
		}
	}
	for _, bad := range []string{"x", "0-1", uuid + ":", uuid + ":0", uuid + ":5-3", "a-b:1"} {
		if s, err := Parse(bad); err == nil {
			t.Errorf("%q is read as %s", bad, s)
		}
	}
}

func TestSetOperationsAgreeWithMembership(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		a, b, bits := Set{}, Set{}, random.Uint64()
		for _, n := range random.Perm(32) {
			for i, s := range []Set{a, b} {
				if bits>>(2*n+i)&1 == 1 {
					s.addGTID(GTID{uuid, uint64(n + 1)})
				}
			}
		}
		union, minus := a.Union(b), a.Minus(b)
		for n := range uint64(32) {
			g, inA, inB := GTID{uuid, n + 1}, bits>>(2*n)&1 == 1, bits>>(2*n+1)&1 == 1
			if a.Has(g) != inA || union.Has(g) != (inA || inB) || minus.Has(g) != (inA && !inB) || union.Count() != minus.Count()+b.Count() {
				t.Fatalf("%d in %s and %s: union %s, difference %s", g.Number, a, b, union, minus)
			}
		}
	}
}

func TestMariaDBHistories(t *testing.T) {
	primary := parse(t, "0-1-100,0-2-200")
	for standby, want := range map[string]bool{"0-1-100": true, "0-9-3,0-2-150": true, "0-1-101": false, "0-2-150,5-2-1": false} {
		if primary.Contains(parse(t, standby)) != want {
			t.Errorf("contains %s: want %v", standby, want)
		}
	}
	if got := primary.Until(parse(t, "0-2-150")).String(); got != "0-1-100,0-2-150" {
		t.Error(got)
	}
}

func encode(kind byte, body string) string {
	header := make([]byte, headerSize)
	header[4], header[5] = kind, 1
	binary.LittleEndian.PutUint32(header[9:], uint32(headerSize+len(body)))
	return string(header) + body
}

func begin(number, flags byte) string {
	return encode(mariaDBGTIDEvent, string([]byte{0: number, 12: flags}))
}

func query(text string) string { return encode(queryEvent, string(make([]byte, 14))+text+"csum") }

func logOf(t *testing.T, content string) []File {
	base := filepath.Join(t.TempDir(), "relay")
	if err := os.WriteFile(base+".000001", []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	files, _ := Files(base)
	return files
}

func TestOnlyCompleteTransactionsCount(t *testing.T) {
	log := magic + encode(formatEvent, "")
	for n, transaction := range []string{begin(1, 0) + encode(xidEvent, "12345678"), begin(2, 1) + query("DROP TABLE t"), begin(3, 0) + query("ROLLBACK TO `a`") + query("COMMIT")} {
		for size := range len(transaction) + 1 {
			if got, err := Complete(t.Context(), logOf(t, log+transaction[:size])); err != nil || got.Count() != uint64(n+size/len(transaction)) {
				t.Fatalf("%d bytes of transaction %d: %s, %v", size, n+1, got, err)
			}
		}
		if at, err := FirstMissing(t.Context(), logOf(t, log+transaction), parse(t, fmt.Sprint("0-1-", n))); err != nil || at.Offset != int64(len(log)) {
			t.Errorf("transaction %d begins at %v, %v", n+1, at, err)
		}
		log += transaction
	}
}

func TestTaggedTransactionIsExtracted(t *testing.T) {
	body, _ := hex.DecodeString("02780000020200fd03fe01020afd0222c903a1023c04f1030000000204031711060c72657061697208000a040c7f332ac838ff630610dd021293d009cf8521d6") // from MySQL 8.4.2
	saved, err := Extract(t.Context(), io.Discard, logOf(t, magic+encode(taggedGTIDEvent, string(body))), nil)
	if want := "00ff7f80-05bf-11f2-a81e-02fc00000001:repair:70000"; err != nil || saved.String() != want {
		t.Errorf("got %s, %v; want %s", saved, err, want)
	}
}

func FuzzDamagedLog(f *testing.F) {
	f.Add(magic + encode(formatEvent, "") + begin(1, 0) + query("COMMIT"))
	f.Add(magic + begin(1, 0) + encode(queryEvent, "\xff") + strings.Repeat("\x00", 100))
	f.Add(magic + encode(taggedGTIDEvent, strings.Repeat("\xff", 300)))
	f.Fuzz(func(t *testing.T, content string) {
		files := logOf(t, content)
		complete, _ := Complete(t.Context(), files)
		if all, _ := Extract(t.Context(), io.Discard, files, nil); len(complete.Minus(all)) > 0 {
			t.Errorf("%s is complete, but only %s was saved", complete, all)
		}
	})
}
