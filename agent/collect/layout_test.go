package collect

import (
	"fmt"
	"testing"
)

func TestReusedLayoutEqualsAFreshParse(t *testing.T) {
	pages := []string{
		"", "a 1\n", "a 2e3\n", "a NaN\n", "a +Inf\n", "a 0x1p3\n", "a 1 5\n", "a 1 6\n", "a 1\t7\n", "a\t3\n", "a  4\n", "a x\n", "a 1\nb 2\n", "b 3\na 4\n",
		"a{l=\"x y\"} 1\nb 5\na{l=\"z\"} 2\n", "a{l=\"x y\"} 3\nb 6\na{l=\"z\"} 4\n", "a{l=\"z\"} 3\nb 6\na{l=\"x y\"} 4\n", "a{l=\"x y\"}9\n", "a{l=\"x 9\n",
	}
	for _, first := range pages {
		for _, second := range pages {
			var reused, fresh layout
			_, _ = reused.parse([]byte(first))
			if got, want := fmt.Sprint(reused.parse([]byte(second))), fmt.Sprint(fresh.parse([]byte(second))); got != want {
				t.Errorf("%q after %q: %s, want %s", second, first, got, want)
			}
		}
	}
	var l layout
	page := []byte(pages[14])
	if n := testing.AllocsPerRun(5, func() { _, _ = l.parse(page) }); n > 0 {
		t.Errorf("an unchanged page takes %v allocations", n)
	}
}
