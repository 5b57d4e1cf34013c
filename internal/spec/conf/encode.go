package conf

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/lazyregexp"
)

// EncodeGroup returns spec as a YAML document that DecodeGroup reads back unchanged.
// Unset fields are omitted, and durations and sizes are written with units.
func EncodeGroup(spec forestall.GroupSpec) string {
	spec.Schema = forestall.SchemaGroup
	return strings.TrimPrefix(encode(reflect.ValueOf(spec), "\n"), "\n") + "\n"
}

// encode returns the text that follows a key's colon or a list item's dash. newline
// is a line break with the indentation of nested lines.
func encode(v reflect.Value, newline string) string {
	v = reflect.Indirect(v)
	var lines []string
	switch v.Kind() {
	case reflect.Struct:
		for field, value := range v.Fields() {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			empty := (value.Kind() == reflect.Slice || value.Kind() == reflect.Map) && value.Len() == 0
			if name != "-" && !value.IsZero() && !empty {
				lines = append(lines, name+":"+encode(value, newline+"  "))
			}
		}
	case reflect.Map:
		for key, value := range v.Seq2() {
			lines = append(lines, encodeScalar(key)+":"+encode(value, newline+"  "))
		}
		slices.Sort(lines)
	case reflect.Slice:
		for _, item := range v.Seq2() {
			lines = append(lines, "- "+strings.TrimSpace(encode(item, newline+"  ")))
		}
	default:
		return " " + encodeScalar(v)
	}
	if len(lines) == 0 {
		return " {}"
	}
	return newline + strings.Join(lines, newline)
}

var (
	plainText = lazyregexp.New(`^[A-Za-z/][\w./-]*$`)
	keyword   = lazyregexp.New(`(?i)^(y|n|yes|no|on|off|true|false|null)$`)
)

func encodeScalar(v reflect.Value) string {
	switch x := v.Interface().(type) {
	case forestall.Duration:
		return x.Short()
	case forestall.Bytes:
		if back, err := forestall.ParseBytes(x.String()); err != nil || back != x { // String rounds
			return fmt.Sprintf("%dB", int64(x))
		}
	case float64:
		return strconv.FormatFloat(x, 'f', -1, 64)
	}
	if text := v.String(); v.Kind() == reflect.String && (!plainText.MatchString(text) || keyword.MatchString(text)) {
		return strconv.Quote(text)
	}
	return fmt.Sprint(v.Interface())
}
