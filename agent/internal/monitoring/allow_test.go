package monitoring

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/forestall/forestall/internal/net/netallow"
)

func TestQueriesGoOnlyToAllowedAddresses(t *testing.T) {
	private := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the forbidden server was queried") }))
	defer private.Close()
	s := New(Config{})
	defer s.Close()
	ctx := netallow.With(t.Context(), netallow.Policy{Connect: must(netallow.Parse([]string{"192.0.2.0/24:*"}))})
	for _, server := range []string{private.URL, strings.Replace(private.URL, "127.0.0.1", "localhost", 1)} {
		if _, err := s.query(ctx, server+"/any/path", nil); !errors.Is(err, netallow.ErrForbidden) {
			t.Errorf("%s: %v", server, err)
		}
	}
}
