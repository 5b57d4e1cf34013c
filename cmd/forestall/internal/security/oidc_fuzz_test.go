package security

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
)

func FuzzOIDCRedirect(f *testing.F) {
	for _, query := range []string{"state=s&code=c", "state=x&state=s", "state=%zz;", ""} {
		f.Add(query)
	}
	f.Fuzz(func(t *testing.T, query string) {
		results, w := make(chan url.Values, 1), httptest.NewRecorder()
		_, server := redirectReceiver("s", results)
		for range 2 { // a repeated redirect must not block
			server.Handler.ServeHTTP(w, &http.Request{URL: &url.URL{RawQuery: query}})
		}
		if accepted := len(results) > 0; accepted != (w.Code == http.StatusOK) || accepted && (<-results).Get("state") != "s" {
			t.Errorf("status %d, accepted: %t", w.Code, accepted)
		}
	})
}
