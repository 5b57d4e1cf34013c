package resp

import (
	"bufio"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestRepliesAreRead(t *testing.T) {
	for text, want := range map[string]any{
		"+OK\r\n":                            "OK",
		"-READONLY You can't write\r\n":      Error("READONLY You can't write"),
		":-7\r\n":                            int64(-7),
		"$5\r\na\r\nbc\r\n":                  "a\r\nbc",
		"$-1\r\n":                            nil,
		"*-1\r\n":                            nil,
		"*3\r\n+a\r\n*1\r\n:1\r\n-ERR x\r\n": []any{"a", []any{int64(1)}, Error("ERR x")},
	} {
		got, err := Read(bufio.NewReader(strings.NewReader(text)))
		if diff := cmp.Diff(want, got); diff != "" || err != nil {
			t.Errorf("%q: %v %s", text, err, diff)
		}
	}
	for _, text := range []string{"", "+OK\n", "x1\r\n", "$5\r\nabc\r\n", "$99999999999\r\n", "*99999999\r\n", strings.Repeat("*1\r\n", 20), "$1\r\nabc\r\n", ":x\r\n"} {
		if got, err := Read(bufio.NewReader(strings.NewReader(text))); err == nil {
			t.Errorf("%q: %v", text, got)
		}
	}
}

func FuzzRead(f *testing.F) {
	f.Add("*2\r\n$3\r\nabc\r\n:1\r\n")
	f.Add("-ERR\r\n")
	f.Fuzz(func(t *testing.T, text string) {
		r := bufio.NewReader(strings.NewReader(text))
		for {
			if _, err := Read(r); err != nil {
				if errors.Is(err, io.ErrNoProgress) {
					t.Error(err)
				}
				return
			}
		}
	})
}

func TestInfoIsReadByName(t *testing.T) {
	want := map[string]string{"role": "master", "slave0": "ip=::1,port=1", "empty": ""}
	if diff := cmp.Diff(want, Info("# Replication\r\nrole:master\r\nslave0:ip=::1,port=1\r\nempty:\r\n")); diff != "" {
		t.Error(diff)
	}
}
