package sentinel

import (
	"bufio"
	"errors"
	"fmt"
	"strings"

	"github.com/forestall/forestall/internal/db/resp"
)

// A reply is a string, an int, nil, a []any, a resp.Error or one of these types.
type (
	status    string
	fields    []any // alternating names and values; a map in RESP3
	push      []any // a Pub/Sub message
	several   []any // consecutive replies to one command
	nullArray struct{}
)

// encode appends a reply in RESP2 or RESP3.
func encode(b []byte, reply any, resp3 bool) []byte {
	pick := func(two, three string) string {
		if resp3 {
			return three
		}
		return two
	}
	var items []any
	switch v := reply.(type) {
	case nil:
		return append(b, pick("$-1\r\n", "_\r\n")...)
	case nullArray:
		return append(b, pick("*-1\r\n", "_\r\n")...)
	case status:
		return fmt.Appendf(b, "+%s\r\n", v)
	case resp.Error:
		return fmt.Appendf(b, "-%s\r\n", v)
	case int:
		return fmt.Appendf(b, ":%d\r\n", v)
	case string:
		return fmt.Appendf(b, "$%d\r\n%s\r\n", len(v), v)
	case []any:
		b, items = fmt.Appendf(b, "*%d\r\n", len(v)), v
	case push:
		b, items = fmt.Appendf(b, "%s%d\r\n", pick("*", ">"), len(v)), v
	case fields:
		if !resp3 {
			return encode(b, []any(v), false)
		}
		b, items = fmt.Appendf(b, "%%%d\r\n", len(v)/2), v
	case several:
		items = v
	}
	for _, item := range items {
		b = encode(b, item, resp3)
	}
	return b
}

// readCommand reads an array of strings, or an inline command as health checks send it.
func readCommand(r *bufio.Reader) (args []string, err error) {
	if first, err := r.Peek(1); err != nil || first[0] != '*' {
		line, err := r.ReadSlice('\n')
		return strings.Fields(string(line)), err
	}
	request, err := resp.Read(r)
	items, _ := request.([]any)
	for _, item := range items {
		arg, ok := item.(string)
		if !ok {
			return nil, errors.New("an argument is not a string")
		}
		args = append(args, arg)
	}
	return args, err
}
