package conf

import (
	"cmp"
	"reflect"
	"strings"

	"github.com/goccy/go-yaml/ast"

	"github.com/forestall/forestall/api/forestall"
)

// statusList returns the value of HTTPCheck.Statuses if kv, a field of t, lists status codes. The key
// status takes a list too, although its type in the API is one number.
func statusList(t reflect.Type, kv *ast.MappingValueNode) (list string, ok bool) {
	if t != reflect.TypeFor[forestall.HTTPCheck]() || key(kv) != "status" && key(kv) != "statuses" {
		return "", false
	}
	seq, ok := kv.Value.(*ast.SequenceNode)
	if !ok {
		list = plainSpaces(text(kv.Value))
		return list, key(kv) == "statuses" && list != "" || strings.IndexAny(list, ",-") > 0 || strings.HasSuffix(strings.ToLower(list), "xx")
	}
	entries := make([]string, len(seq.Values))
	for i, entry := range seq.Values {
		entries[i] = cmp.Or(text(entry), entry.String())
	}
	return strings.Join(entries, ", "), len(entries) > 0
}
