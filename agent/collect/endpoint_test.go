package collect

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestEndpointReusesAndReplacesItsConnection(t *testing.T) {
	prepare := make(chan func(http.ResponseWriter, *http.Request), 1)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if len(prepare) > 0 {
			(<-prepare)(w, r)
		}
		io.WriteString(w, r.RemoteAddr+strings.Repeat(" ", 2*maxHeaderBytes)) // chunked
	}))
	defer srv.Close()
	e := endpoint{url: srv.URL}
	defer e.close()
	var last string
	check := func(ctx context.Context, what, want string) {
		t.Helper()
		got := "failed"
		err := e.get(ctx, func(r io.Reader) error {
			body, err := io.ReadAll(r)
			if err == nil {
				got, last = map[bool]string{true: "reused", false: "new"}[string(body) == last], string(body)
			}
			return err
		})
		if got != want || (err != nil) != (want == "failed") {
			t.Errorf("%s: %s, want %s: %v", what, got, want, err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	check(ctx, "first request", "new")
	prepare <- func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusEarlyHints) }
	check(ctx, "informational response", "reused")
	srv.CloseClientConnections()
	check(ctx, "closed while idle", "new")
	prepare <- func(_ http.ResponseWriter, r *http.Request) { cancel(); <-r.Context().Done() }
	check(ctx, "no response", "failed")
	prepare <- func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("X", strings.Repeat("x", maxHeaderBytes)) }
	check(t.Context(), "long header", "failed")
	check(t.Context(), "after failures", "new")
}
