package netallow

import (
	"errors"
	"net"
	"strings"
	"testing"
)

func list(t *testing.T, entries ...string) List {
	t.Helper()
	l, err := Parse(append([]string{}, entries...))
	if err != nil {
		t.Fatal(entries, err)
	}
	return l
}

func TestEntriesMatchAddresses(t *testing.T) {
	for _, c := range []struct{ entry, permitted, forbidden string }{
		{"10.0.0.0/8:80-90", "10.1.2.3:80 [::ffff:10.1.2.3]:90", "10.1.2.3:91 11.0.0.1:80 10.1.2.3:* 10.1.2.3:http shop:80 :80 nonsense"},
		{"[fd00::/64]:*", "[fd00::5]:1 [fd00::5%eth0]:*", "[fd01::5]:1"},
		{"*.example.com:443", "a.example.com:443 A.b.Example.com.:443", "example.com:443 a.example.com.org:443 10.0.0.1:443"},
		{"0.0.0.0:80", "0.0.0.0:80 [::]:80 :80", "10.0.0.1:80 0.0.0.0:81"},
		{"0.0.0.0/1:80", "10.0.0.1:80", "0.0.0.0:80 [::ffff:0.0.0.0]:80"},
		{"*:80", "0.0.0.0:80 shop:80 [::1]:80", "shop:81"},
	} {
		for _, address := range strings.Fields(c.permitted + " " + c.forbidden) {
			if got := list(t, c.entry).Permits(address); got != strings.Contains(" "+c.permitted+" ", " "+address+" ") {
				t.Errorf("%s permits %s: %v", c.entry, address, got)
			}
		}
	}
	if !List(nil).Permits("shop:80") || list(t).MayPermit("shop:80") {
		t.Error("an absent list must permit everything, and an empty list nothing")
	}
	for _, entry := range []string{"", "10.0.0.1", ":80", "10.0.*:80", "10.0.0.0/33:80", "a:90-80", "a:65536", "a:http", "a/b:80", "[::ffff:10.0.0.0/104]:80"} {
		if l, err := Parse([]string{entry}); err == nil || l == nil {
			t.Errorf("%q: got %v, %v", entry, l, err)
		}
	}
}

func TestNamesAreCheckedAfterResolution(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	address := "localhost:" + port
	for entries, permitted := range map[string]bool{"192.0.2.0/24:*": false, "127.0.0.1:1": false, "127.0.0.1:* [::1]:*": true, "localhost:*": true} {
		allowed := list(t, strings.Fields(entries)...)
		ctx, refused := Watch(With(t.Context(), Policy{Node: "n1", Listen: allowed, Connect: allowed}))
		c, dialErr := Dial(ctx, net.Dialer{}, "tcp4", address)
		if dialErr == nil {
			c.Close()
		}
		_, listenErr := ListenAddress(ctx, address)
		for _, err := range []error{dialErr, refused(), Check(ctx, address), listenErr} {
			if permitted && err != nil || !permitted && !(errors.Is(err, ErrForbidden) && strings.Contains(err.Error(), address)) {
				t.Errorf("%s: %v", entries, err)
			}
		}
	}
}
