package register

import (
	"testing"
	"time"
)

// history sets the client, the record and the default outcome of each operation.
func history(lines ...Operation) []Operation {
	for i := range lines {
		lines[i].Client, lines[i].Record = i, "r"
		if lines[i].Outcome == "" {
			lines[i].Outcome = OK
		}
	}
	return lines
}

func TestCheckDetectsNonLinearizableHistories(t *testing.T) {
	put := func(value int64, revision uint64, from, to time.Duration) Operation {
		return Operation{Kind: Put, Value: value, Revision: revision, Called: from, Returned: to}
	}
	get := func(value int64, revision uint64, from, to time.Duration) Operation {
		return Operation{Kind: Get, Value: value, Revision: revision, Called: from, Returned: to}
	}
	set := func(at uint64, value int64, revision uint64, from, to time.Duration) Operation {
		return Operation{Kind: Set, If: at, Value: value, Revision: revision, Called: from, Returned: to}
	}
	as := func(o Operation, outcome Outcome) Operation {
		o.Outcome, o.Revision = outcome, 0
		return o
	}
	for name, c := range map[string]struct {
		history []Operation
		illegal bool
	}{
		"one after the other":                {history(put(1, 10, 1, 2), get(1, 10, 3, 4), set(10, 2, 11, 5, 6), get(2, 11, 7, 8)), false},
		"a read during a write sees either":  {history(put(1, 10, 1, 2), put(2, 11, 3, 9), get(1, 10, 4, 5), get(2, 11, 6, 7)), false},
		"a stale read":                       {history(put(1, 10, 1, 2), put(2, 11, 3, 4), get(1, 10, 5, 6)), true},
		"a lost write":                       {history(put(1, 10, 1, 2), get(0, 0, 3, 4)), true},
		"a read of a value never written":    {history(put(1, 10, 1, 2), get(7, 10, 3, 4)), true},
		"a failed write is read":             {history(put(1, 10, 1, 2), as(put(2, 0, 3, 4), Fail), get(2, 11, 5, 6)), true},
		"an unknown write is applied":        {history(put(1, 10, 1, 2), as(put(2, 0, 3, 4), Unknown), get(2, 11, 5, 6)), false},
		"an unknown write is not applied":    {history(put(1, 10, 1, 2), as(put(2, 0, 3, 4), Unknown), get(1, 10, 5, 6)), false},
		"an unknown write is applied later":  {history(put(1, 10, 1, 2), as(put(2, 0, 3, 4), Unknown), get(1, 10, 5, 6), get(2, 12, 7, 8)), false},
		"an unknown write is reverted":       {history(put(1, 10, 1, 2), as(put(2, 0, 3, 4), Unknown), get(2, 11, 5, 6), get(1, 10, 7, 8)), true},
		"two win the same revision":          {history(put(1, 10, 1, 2), set(10, 2, 11, 3, 5), set(10, 3, 12, 4, 6)), true},
		"one wins and one conflicts":         {history(put(1, 10, 1, 2), set(10, 2, 11, 3, 5), as(set(10, 3, 0, 4, 6), Conflict)), false},
		"a conflict without another write":   {history(put(1, 10, 1, 2), as(set(10, 3, 0, 4, 6), Conflict)), true},
		"a conflict with an unknown write":   {history(put(1, 10, 1, 2), as(put(2, 0, 3, 4), Unknown), as(set(10, 3, 0, 5, 6), Conflict)), false},
		"a stale unknown set is applied":     {history(put(1, 10, 1, 2), put(2, 11, 3, 4), as(set(10, 3, 0, 5, 6), Unknown), get(3, 12, 7, 8)), true},
		"two writes of one revision":         {history(put(1, 10, 1, 5), put(2, 10, 2, 6)), true},
		"a revision that goes back":          {history(put(1, 10, 1, 2), put(2, 9, 3, 4)), true},
		"a write without a revision":         {history(put(1, 10, 1, 2), put(2, 0, 3, 4), get(2, 11, 5, 6)), false},
		"a write without a revision is lost": {history(put(1, 10, 1, 2), put(2, 0, 3, 4), get(1, 10, 5, 6)), true},
		"a read with an unknown outcome":     {history(put(1, 10, 1, 2), as(get(0, 0, 3, 4), Unknown)), false},
	} {
		v := Check(c.history, time.Second)
		if got := len(v.Illegal) > 0; got != c.illegal || len(v.Undecided) > 0 {
			t.Errorf("%s: %+v", name, v)
		}
		if (v.Picture != nil) != c.illegal {
			t.Errorf("%s: only an illegal history has a visualization", name)
		}
	}
}
