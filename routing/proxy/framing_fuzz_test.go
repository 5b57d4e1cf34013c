package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// FuzzRequestBoundaries checks that a backend gets no request that net/http does not find in the client's bytes.
func FuzzRequestBoundaries(f *testing.F) {
	const next = "GET /next HTTP/1.1\r\nHost: a\r\n\r\n"
	for _, framing := range []string{
		"Content-Length: 2\r\n\r\nab\r\n", "Transfer-Encoding: chunked\r\n\r\n1;a=b\r\nx\r\n0\r\nA: b\r\n\r\n", "Content-Length: 0\r\nContent-Length: 31\r\n\r\n",
		"Content-Length: 36\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "Content-Length: 36\r\nTransfer-Encoding : chunked\r\n\r\n0\r\n\r\n",
		"Connection: Content-Length\r\nContent-Length: 31\r\n\r\n", "Transfer-Encoding:\r\n chunked\r\n\r\n0\n\n", "Expect: 100-continue\r\nContent-Length: 31\r\n\r\n",
		"Connection: upgrade\r\nUpgrade: x\r\n\r\n", "Content-Length: +31\r\n\r\n",
	} {
		f.Add("POST / HTTP/1.1\r\nHost: a\r\n"+framing+next+next, uint8(len(framing)))
	}
	f.Fuzz(func(t *testing.T, input string, split uint8) {
		synctest.Test(t, func(t *testing.T) {
			var mu sync.Mutex
			var got []string
			_, client := routeInMemory(t, Config{}, forestall.ProtocolHTTP, func(_ http.ResponseWriter, r *http.Request) {
				if text, ok := summary(r); ok {
					mu.Lock()
					defer mu.Unlock()
					got = append(got, text)
				}
			})
			c, err := client.Transport.(*http.Transport).DialContext(t.Context(), "tcp", "router:80")
			noError(t, err)
			go func() { _, _ = io.Copy(io.Discard, c) }()
			for part := range slices.Chunk([]byte(next+input), int(split)+1) {
				_, _ = c.Write(part) // the router may have closed the connection
				synctest.Wait()
			}
			time.Sleep(time.Minute)
			noError(t, c.Close())
			mu.Lock()
			defer mu.Unlock()
			want := requestsIn(next + input)
			for _, request := range got { // the backend rejects some by itself
				i := slices.Index(want, request)
				if i < 0 {
					t.Fatalf("the backend got %q, but the client sent %q", got, requestsIn(next+input))
				}
				want = want[i+1:]
			}
			if len(got) == 0 {
				t.Error("the valid first request did not arrive")
			}
		})
	})
}

func summary(r *http.Request) (text string, complete bool) {
	body, err := io.ReadAll(r.Body)
	return fmt.Sprintf("%s /%s %q", r.Method, strings.TrimPrefix(r.URL.Path, "/"), body), err == nil
}

func requestsIn(input string) (all []string) {
	for in := bufio.NewReader(strings.NewReader(input)); ; {
		if b, _ := in.Peek(1); string(b) == "\r" || string(b) == "\n" {
			_, _ = in.Discard(1)
			continue
		}
		r, err := http.ReadRequest(in)
		if err != nil {
			return all
		}
		text, complete := summary(r)
		if !complete {
			return all
		}
		all = append(all, text)
	}
}
