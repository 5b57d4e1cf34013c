package collect

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

type logFixture struct {
	*testing.T
	path string
	tail *logTail
	now  time.Time
}

func newLogFixture(t *testing.T, before string) *logFixture {
	f := &logFixture{T: t, path: filepath.Join(t.TempDir(), "log"), now: noon}
	if before != "" {
		write(t, before, f.path)
	}
	f.tail = newLogTail(f.path)
	f.sample()
	return f
}

func (f *logFixture) sample() (lines, errors uint64) {
	f.Helper()
	f.now = f.now.Add(time.Second)
	n, e := f.tail.nLines, f.tail.nErrors
	f.tail.sample(f.now, make([]byte, 128), &sink{})
	return f.tail.nLines - n, f.tail.nErrors - e
}

func (f *logFixture) append(text string) {
	f.Helper()
	file, err := os.OpenFile(f.path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		f.Fatal(err)
	}
	defer file.Close()
	if _, err := file.WriteString(text); err != nil {
		f.Fatal(err)
	}
}

func (f *logFixture) want(what string, lines, errors uint64) {
	f.Helper()
	if n, e := f.sample(); n != lines || e != errors {
		f.Fatalf("%s: %d lines, %d errors; want %d, %d", what, n, e, lines, errors)
	}
}

func TestExistingLogLinesAreIgnored(t *testing.T) {
	f := newLogFixture(t, "ERROR long ago\nERROR half a li")
	f.want("nothing new", 0, 0)
	f.append("ne\nERROR now\nok\n")
	f.want("two whole lines", 2, 1)
}

func TestPartialLogLineIsCountedOnce(t *testing.T) {
	f := newLogFixture(t, "")
	f.append("ERR")
	f.want("half", 0, 0)
	f.append("OR disk\nfine\nWARN x\n")
	f.want("the rest", 3, 1)
	f.append(strings.Repeat("x", 10_000))
	f.want("the beginning of a very long line decides", 1, 0)
	f.append(strings.Repeat("error ", 10_000) + "\nerror: y\n")
	f.want("its end is no line of its own", 1, 1)
}

func TestRotationAndTruncationLoseNoLine(t *testing.T) {
	f := newLogFixture(t, "old\n")
	f.append("panic: one\n")
	if err := os.Rename(f.path, f.path+".1"); err != nil {
		t.Fatal(err)
	}
	f.append("panic: two\n")
	f.want("before and after the rotation", 2, 2)
	if err := os.Truncate(f.path, 0); err != nil {
		t.Fatal(err)
	}
	f.append("three\n")
	f.want("after the truncation", 1, 0)
	os.Remove(f.path)
	f.want("removed", 0, 0)
	f.append("fatal: four\n")
	f.want("there again", 1, 1)
}

func TestFastGrowingLogIsReadFromItsEnd(t *testing.T) {
	f := newLogFixture(t, "")
	f.append(strings.Repeat("error: again\n", 3*maxLogRead/13))
	n, e := f.sample()
	if n != e || n*13 < maxLogRead*9/10 || n*13 > maxLogRead+100 {
		t.Fatalf("%d lines, %d errors of about %d", n, e, maxLogRead/13)
	}
	f.want("nothing more", 0, 0)
}

func TestErrorLineUsesFirstLevelWord(t *testing.T) {
	for text, want := range map[string]bool{
		`time=2026-01-02T03:04:05Z level=ERROR msg="write failed"`:   true,
		`time=2026-01-02T03:04:05Z level=INFO msg="error page sent"`: false,
		`{"ts":1,"level":"error","msg":"x"}`:                         true,
		`{"level":"info","error":"none"}`:                            false,
		`2026-01-02 03:04:05 UTC [7] FATAL:  no space left`:          true,
		`panic: runtime error: index out of range`:                   true,
		`Traceback (most recent call last):`:                         true,
		`request done error=nil took=3ms`:                            false,
		`request done err=<nil>`:                                     false,
		`request done error="" code=200`:                             false,
		`request done error="disk full"`:                             true,
		`finished with no error`:                                     false,
		`0 errors, 0 warnings`:                                       false,
		`error: 0`:                                                   false,
		`error: 0x80070057`:                                          true,
		`mirror terror errors`:                                       false,
		`WARN retrying after error`:                                  false,
		``:                                                           false,
		strings.Repeat("word ", 100) + "error":                       false,

		`2026-01-02 12:00:00 9 [Warning] Aborted connection 9 (Got an error reading communication packets)`: false,
		`2026-01-02T12:00:00Z 9 [Note] [MY-010914] [Server] Aborted connection 9 (Got an error reading)`:    false,
		`2026-01-02 12:00:00 6 [Note] Error reading relay log event: slave SQL thread was killed`:           false,
		`2026-01-02T12:00:00Z 5 [System] [MY-014002] [Repl] connected to source 'forestall@alert-db:3306'`:  false,
		`2026-01-02T12:00:00Z 9 [ERROR] [MY-000035] [Server] Disk is full writing './binlog.000002'`:        true,
		`System error 28`: true,
	} {
		if got := errorLine([]byte(text)); got != want {
			t.Errorf("%v for %q", got, text)
		}
	}
}

func TestLogTemplateIgnoresNumbers(t *testing.T) {
	a, b := []byte("ERROR 17 write of item-9 took 31ms"), []byte("ERROR 4 write of item-10 took 2ms")
	if template(a) != template(b) {
		t.Error("two templates")
	}
	if template(a) == template([]byte("ERROR 17 read of item-9 took 31ms")) {
		t.Error("one template")
	}
}

func FuzzLogTail(f *testing.F) {
	f.Add([]byte("error: x\nlevel=info\n\n"), 3)
	f.Add([]byte("\"error\":\"\"\nerr=<nil"), 1)
	f.Fuzz(func(t *testing.T, b []byte, piece int) {
		whole, parts := newLogTail(""), newLogTail("")
		whole.feed(append([]byte(nil), b...))
		if piece = max(piece, 1) % 4096; piece == 0 || len(b) > 4096 {
			return
		}
		for rest := b; len(rest) > 0; {
			n := min(piece, len(rest))
			parts.feed(rest[:n])
			rest = rest[n:]
		}
		if whole.nLines != parts.nLines || whole.nErrors != parts.nErrors || whole.nErrors > whole.nLines {
			t.Fatalf("whole: %d lines, %d errors; in pieces of %d: %d, %d", whole.nLines, whole.nErrors, piece, parts.nLines, parts.nErrors)
		}
	})
}
