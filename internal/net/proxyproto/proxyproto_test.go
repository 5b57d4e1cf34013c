package proxyproto

import (
	"bufio"
	"errors"
	"io"
	"net/netip"
	"strings"
	"testing"
	"testing/iotest"
)

const signatureV2 = "\r\n\r\n\x00\r\nQUIT\n"

func read(input string) (h Header, rest string, err error) {
	r := bufio.NewReader(iotest.OneByteReader(strings.NewReader(input)))
	h, err = Read(r)
	data, _ := io.ReadAll(r)
	return h, string(data), err
}

func TestHeaderRoundTripsAndTruncationFails(t *testing.T) {
	v4, v6 := netip.MustParseAddrPort("192.0.2.1:65535"), netip.MustParseAddrPort("[2001:db8::1]:1")
	for _, want := range []Header{{}, {v4, v4}, {v6, v6}, {v4, v6}} {
		for _, version := range []string{"v1", "v2"} {
			encoded := string(want.Encode(version))
			if got, rest, err := read(encoded + "data"); got != want || rest != "data" || err != nil {
				t.Errorf("%q: %v, %q, %v", encoded, got, rest, err)
			}
			for n := range len(encoded) {
				if _, _, err := read(encoded[:n]); err == nil {
					t.Errorf("%q was accepted", encoded[:n])
				}
			}
		}
	}
}

func TestTCP6HeaderMayHaveAnIPv4Address(t *testing.T) {
	if got, _, err := read("PROXY TCP6 2001:db8::1 192.0.2.1 1 80\r\n"); err != nil || got.Destination.String() != "192.0.2.1:80" {
		t.Error(got, err)
	}
}

func TestReadRejectsMalformedHeaders(t *testing.T) {
	for _, input := range []string{
		"PROXY \r\n", "PROXY TCP4 ::1 ::1 1 1\r\n", "PROXY TCP4 192.0.2.1 192.0.2.1 65536 1\r\n", "PROXY UNKNOWN\n",
		"PROXY UNKNOWN " + strings.Repeat("x", 100) + "\r\n", signatureV2 + "\x31\x11\x00\x00", signatureV2 + "\x21\x11\x00\x01x",
	} {
		if _, _, err := read(input); !errors.Is(err, ErrMalformed) {
			t.Errorf("%q: %v", input, err)
		}
	}
	if _, rest, err := read("PROPFIND /"); !errors.Is(err, ErrAbsent) || rest != "PROPFIND /" {
		t.Errorf("without a header: %q, %v", rest, err)
	}
}
