package snmp

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/gosnmp/gosnmp"
)

const (
	// valuesPerResponse keeps a response within one Ethernet frame. Fragments would
	// multiply the loss on a degrading link.
	valuesPerResponse = 54
	valuesPerGet      = 24 // of which two thirds are names
	maxRows           = 10_000
)

// table holds the values of MIB columns, by column OID and row index. A scalar is a
// column with the single row "0".
type table map[string]map[string]any

// walk adds whole columns to t. It reads them side by side, so that the counters of one
// row come from the same moment. A column that the device lacks stays empty.
func (t table) walk(c *gosnmp.GoSNMP, columns ...string) error {
	return t.resume(c, t.begin(columns...), time.Time{})
}

// cursor is the position of a walk.
type cursor struct {
	columns, next []string // the unfinished columns, and the last object read of each
	budget        int      // values per response
}

// errBadTable marks a walk that cannot be resumed.
var errBadTable = fmt.Errorf("repeats a row or has more than %d", maxRows)

// begin empties the columns, and returns the position at their start.
func (t table) begin(columns ...string) *cursor {
	for _, column := range columns {
		t[column] = map[string]any{}
	}
	return &cursor{slices.Clone(columns), slices.Clone(columns), valuesPerResponse}
}

// resume continues a walk. It can be called again after a failed request. Unless pauseAt is zero,
// it returns errSearching at the first response after that time.
func (t table) resume(c *gosnmp.GoSNMP, at *cursor, pauseAt time.Time) error {
	for len(at.columns) > 0 {
		columns, next, width := at.columns, at.next, min(len(at.columns), at.budget)
		reply, err := c.GetBulk(next[:width], 0, uint32(at.budget/width))
		if err == nil && reply.Error == gosnmp.TooBig && at.budget > 1 {
			at.budget /= 2
			continue
		}
		if err := requestError(reply, err); err != nil {
			return err
		}
		if len(reply.Variables) == 0 {
			return errors.New("the device returned an empty response")
		}
		for n, v := range reply.Variables {
			i := n % width
			row, inside := strings.CutPrefix(v.Name, columns[i]+".")
			rows := t[columns[i]]
			switch _, repeated := rows[row]; {
			case columns[i] == "" || !inside || v.Type == gosnmp.EndOfMibView:
				columns[i], next[i] = "", ""
			case repeated || len(rows) >= maxRows:
				return fmt.Errorf("table %s %w", columns[i], errBadTable)
			default:
				rows[row], next[i] = v.Value, v.Name
			}
		}
		finished := func(oid string) bool { return oid == "" }
		at.columns, at.next = slices.DeleteFunc(columns, finished), slices.DeleteFunc(next, finished)
		if !pauseAt.IsZero() && time.Now().After(pauseAt) {
			return errSearching
		}
	}
	return nil
}

// get adds single rows of the columns to t. An object that the device lacks is nil.
func (t table) get(c *gosnmp.GoSNMP, rows []string, columns ...string) error {
	var oids []string
	for _, row := range rows {
		for _, column := range columns {
			oids = append(oids, column+"."+row)
		}
	}
	t.begin(columns...)
	for done, budget := 0, valuesPerGet; done < len(oids); {
		asked := oids[done:min(len(oids), done+budget)]
		reply, err := c.Get(asked)
		if err == nil && reply.Error == gosnmp.TooBig && budget > 1 {
			budget /= 2
			continue
		}
		if err := requestError(reply, err); err != nil {
			return err
		}
		if !slices.EqualFunc(reply.Variables, asked, func(v gosnmp.SnmpPDU, oid string) bool { return v.Name == oid }) {
			return errors.New("the response is for different objects")
		}
		for _, v := range reply.Variables {
			t[columns[done%len(columns)]][rows[done/len(columns)]] = v.Value
			done++
		}
	}
	return nil
}

// counter returns an unsigned value, or 0 if there is none.
func (t table) counter(column, row string) uint64 {
	switch v := t[column][row].(type) {
	case uint:
		return uint64(v)
	case uint32:
		return uint64(v)
	case uint64:
		return v
	}
	return 0
}

// number returns a signed or unsigned value, or 0 if there is none.
func (t table) number(column, row string) float64 {
	if v, signed := t[column][row].(int); signed {
		return float64(v)
	}
	return float64(t.counter(column, row))
}

// text returns a string or an object identifier, or "" if there is none.
func (t table) text(column, row string) string {
	switch v := t[column][row].(type) {
	case []byte:
		return strings.TrimRight(string(v), "\x00 ")
	case string:
		return v
	}
	return ""
}

// highest returns the largest value in the columns, and whether they have any.
func (t table) highest(columns ...string) (most float64, found bool) {
	for _, column := range columns {
		for row := range t[column] {
			most, found = max(most, t.number(column, row)), true
		}
	}
	return most, found
}
