package mysql

import (
	"bytes"
	"crypto/sha1"
	"encoding/binary"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/probes"
)

// server implements enough of the MySQL protocol for a mysql_native_password login and a
// query. Source: https://dev.mysql.com/doc/dev/mysql-server/latest/PAGE_PROTOCOL.html
type server struct {
	net.Conn
	seq byte
}

const salt = "12345678abcdefghijkl"

func (s *server) send(parts ...string) {
	body := strings.Join(parts, "")
	head := binary.LittleEndian.AppendUint32(nil, uint32(len(body)))
	head[3] = s.seq
	s.seq++
	s.Write(append(head, body...))
}

func (s *server) receive() []byte {
	head := make([]byte, 4)
	if _, err := io.ReadFull(s, head); err != nil {
		return nil
	}
	s.seq = head[3] + 1
	head[3] = 0
	body := make([]byte, binary.LittleEndian.Uint32(head))
	io.ReadFull(s, body)
	return body
}

func errorPacket(code uint16, message string) string {
	return "\xff" + string(binary.LittleEndian.AppendUint16(nil, code)) + "#HY000" + message
}

// session serves one MySQL connection. It checks that the client's password is word, and
// responds to queries from the answers map.
func (s *server) session(word string, answers map[string]string) {
	s.send("\x0a8.0.36\x00\x01\x00\x00\x00", salt[:8], "\x00\x0f\xa2\x21\x02\x00\x08\x00\x15", strings.Repeat("\x00", 10), salt[8:], "\x00mysql_native_password\x00")
	login := s.receive()
	once := sha1.Sum([]byte(word))
	twice := sha1.Sum(once[:])
	proof := sha1.Sum(append([]byte(salt), twice[:]...))
	for i := range proof {
		proof[i] ^= once[i]
	}
	if !bytes.Contains(login, proof[:]) {
		s.send(errorPacket(1045, "Access denied for user 'probe'"))
		return
	}
	s.send("\x00\x00\x00\x02\x00\x00\x00")
	for {
		query := s.receive()
		if len(query) == 0 || query[0] != 3 {
			return
		}
		answer, ok := answers[string(query[1:])]
		switch {
		case !ok:
			s.send(errorPacket(1064, "You have an error in your SQL syntax"))
		case answer == "OK":
			s.send("\x00\x01\x00\x02\x00\x00\x00")
		default:
			const end = "\xfe\x00\x00\x02\x00"
			s.send("\x01")
			s.send("\x03def\x00\x00\x00\x01v\x01v\x0c\x21\x00\x40\x00\x00\x00\xfd\x00\x00\x00\x00\x00")
			s.send(end)
			if answer != "no row" {
				s.send(string(rune(len(answer))), answer)
			}
			s.send(end)
		}
	}
}

func listen(t *testing.T, serve func(*server)) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			serve(&server{Conn: c})
			c.Close()
		}
	}()
	t.Cleanup(func() { l.Close(); <-done })
	return l.Addr().String()
}

func TestProbeLogsInAndChecksQueryResult(t *testing.T) {
	dir := t.TempDir()
	for _, word := range []string{"right", "wrong"} {
		if err := os.WriteFile(filepath.Join(dir, word), []byte(word+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	address := listen(t, func(s *server) {
		s.session("right", map[string]string{"SELECT 1": "1", "SELECT lag": "7", "INSERT": "OK", "SELECT none": "no row"})
	})
	full := listen(t, func(s *server) { s.send(errorPacket(1040, "Too many connections")) })
	flood := listen(t, func(s *server) {
		s.Write([]byte{0xff, 0xff, 0xff, 0}) // announces a packet of 16 MiB
		s.Write(make([]byte, 2*probes.MaxAnswer))
	})
	for _, c := range []struct {
		address, word, query, expect string
		verdict                      probes.Verdict
		reason                       string
	}{
		{address, "right", "", "result == 1", probes.Pass, "query returned: ⟦1⟧"},
		{address, "right", "SELECT lag", "result < 10", probes.Pass, "query returned: ⟦7⟧"},
		{address, "right", "SELECT lag", "result < 5", probes.Fail, `result is ⟦7⟧`},
		{address, "right", "INSERT", "", probes.Pass, "query returned"},
		{address, "right", "SELECT none", "", probes.Fail, "no row"},
		{address, "right", "SELEC", "", probes.Fail, "1064"},
		{address, "wrong", "", "", probes.Inconclusive, "1045"},
		{address, "none", "", "", probes.Inconclusive, "password_file"},
		{full, "right", "", "", probes.Fail, "Too many connections"},
		{flood, "right", "", "", probes.Fail, ""},
	} {
		spec := forestall.ProbeSpec{Timeout: forestall.Duration(20 * time.Second), Options: map[string]string{
			"user": "probe", "password_file": filepath.Join(dir, c.word), "query": c.query,
		}}
		if c.expect != "" {
			spec.Expect = []string{c.expect}
		}
		r := Probe(t.Context(), probes.Target{Address: c.address, Spec: spec})
		if r.Verdict != c.verdict || !strings.Contains(r.Reason, c.reason) || strings.Contains(r.Reason, "right") {
			t.Errorf("%q as %s: %+v, want %s because %s", c.query, c.word, r, c.verdict, c.reason)
		}
	}
}

func TestRejectedAccountIsInconclusive(t *testing.T) {
	for _, code := range []uint16{1129, 1130, 1820, 1862, 3118, 3159, 4151} {
		address := listen(t, func(s *server) { s.send(errorPacket(code, "rejected")) })
		r := Probe(t.Context(), probes.Target{Address: address, Spec: forestall.ProbeSpec{Timeout: forestall.Duration(20 * time.Second)}})
		if r.Verdict != probes.Inconclusive {
			t.Errorf("error %d: %+v", code, r)
		}
	}
}
