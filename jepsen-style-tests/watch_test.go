package main

import (
	"testing"

	"github.com/forestall/forestall/api/convert"
)

func TestWatchesMustAgreeWhereTheyOverlap(t *testing.T) {
	events := func(indexes ...uint64) (out []convert.Revision) {
		for _, i := range indexes {
			out = append(out, convert.Revision{Index: i})
		}
		return out
	}
	for name, c := range map[string]struct {
		all  [][]convert.Revision
		fine bool
	}{
		"the same":             {[][]convert.Revision{events(1, 2, 3), events(1, 2, 3)}, true},
		"one ends earlier":     {[][]convert.Revision{events(1, 2, 3), events(1, 2)}, true},
		"one resyncs":          {[][]convert.Revision{events(1, 2, 3, 4), events(3, 4)}, true},
		"one lacks some":       {[][]convert.Revision{events(1, 2, 3), events(1, 3)}, false},
		"one has more":         {[][]convert.Revision{events(1, 3), events(1, 2, 3)}, false},
		"twice the same":       {[][]convert.Revision{events(1, 2, 2), events(1, 2, 2)}, false},
		"out of order":         {[][]convert.Revision{events(1, 3, 2), events(1, 3, 2)}, false},
		"one received nothing": {[][]convert.Revision{events(1), nil}, false},
	} {
		if err := compare(c.all); (err == nil) != c.fine {
			t.Errorf("%s: %v", name, err)
		}
	}
}
