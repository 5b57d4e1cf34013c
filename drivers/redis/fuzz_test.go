package redis

import (
	"bufio"
	"strings"
	"testing"

	"github.com/forestall/forestall/internal/db/resp"
)

// FuzzServerResponses checks that responses from a damaged or foreign server are parsed
// safely.
func FuzzServerResponses(f *testing.F) {
	f.Add("role:master\r\nmaster_repl_offset:14\r\nslave0:ip=127.0.0.1,port=6380,state=online,offset=14,lag=0\r\n", "*1\r\n*2\r\n$12\r\nlibrary_code\r\n$4\r\nnope\r\n")
	f.Add("role:slave\r\nslave_repl_offset:18446744073709551616\r\n", "*0\r\n")
	f.Add("role:slave\r\nslave_repl_offset:1\r\nmaster_host:"+placeholderHost+"\r\nslave0:,=,offset\r\n", "$-1\r\n")
	f.Fuzz(func(t *testing.T, info, functions string) {
		s, err := parse(resp.Info(info))
		if err == nil && s.writer && s.source != "" {
			t.Errorf("%q: %+v", info, s)
		}
		if n, _ := sizeOfWrites(bufio.NewReader(strings.NewReader(functions))); n > uint64(len(functions)) {
			t.Errorf("%q has %d bytes of writes", functions, n)
		}
		if v, err := resp.Read(bufio.NewReader(strings.NewReader(functions))); err == nil {
			timelineIn(v)
		}
	})
}
