package bubble

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/net/tlsx"
)

func TestFederationForwardsHTTPRequests(t *testing.T) {
	withSites(t, 1, func(t *testing.T, s *sites) {
		s.federate(false)
		c := s.east
		keeper, err := tlsx.Load(c.path("trust", "operator"), c.log.logger("operator", nil))
		c.must(err)
		client := &http.Client{Timeout: time.Minute, Transport: &http.Transport{
			TLSClientConfig: keeper.ClientConfig("http/1.1"), DisableKeepAlives: true,
			DialContext: func(ctx context.Context, _, a string) (net.Conn, error) {
				return c.Net.Host("curl").DialContext(ctx, "mem", a)
			},
		}}
		nodes := func(datacenter string) (int, string) {
			req, err := http.NewRequest(http.MethodGet, "https://"+c.Servers[0].cfg.Listen+"/v1/nodes", nil)
			c.must(err)
			req.Header.Set("Forestall-Datacenter", datacenter)
			res, err := client.Do(req)
			c.must(err)
			body, err := io.ReadAll(res.Body)
			c.must(errors.Join(err, res.Body.Close()))
			return res.StatusCode, string(body)
		}
		s.until(time.Minute, "only the nodes of west", func() bool {
			_, body := nodes("west")
			return strings.Contains(body, `"west-1"`) && !strings.Contains(body, `"east-1"`)
		})
		if code, body := nodes("moon"); code != http.StatusNotFound || !strings.Contains(body, "moon") {
			t.Errorf("unknown datacenter: %d %s", code, body)
		}
	})
}
