package snmp

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gosnmp/gosnmp"
)

const (
	// valuesPerResponse keeps a response within one Ethernet frame. Fragments would
	// multiply the loss on a degrading link.
	valuesPerResponse = 54
	maxRows           = 10_000
)

// table holds the values of MIB columns, by column OID and row index. A scalar is a
// column with the single row "0".
type table map[string]map[string]any

// walk adds whole columns to t. It reads them side by side, so that the counters of one
// row come from the same moment. A column that the device lacks stays empty.
func (t table) walk(c *gosnmp.GoSNMP, columns ...string) error {
	columns, next := slices.Clone(columns), slices.Clone(columns)
	for _, column := range columns {
		t[column] = map[string]any{}
	}
	for budget := valuesPerResponse; len(columns) > 0; {
		width := min(len(columns), budget)
		reply, err := c.GetBulk(next[:width], 0, uint32(budget/width))
		if err == nil && reply.Error == gosnmp.TooBig && budget > 1 {
			budget /= 2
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
				return fmt.Errorf("table %s repeats a row or has more than %d", columns[i], maxRows)
			default:
				rows[row], next[i] = v.Value, v.Name
			}
		}
		finished := func(oid string) bool { return oid == "" }
		columns, next = slices.DeleteFunc(columns, finished), slices.DeleteFunc(next, finished)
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
