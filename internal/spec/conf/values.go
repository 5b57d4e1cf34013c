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

var booleans = map[string]bool{"true": true, "yes": true, "on": true, "false": false, "no": false, "off": false}

// The types and keys whose values are lower-case keywords.
var (
	keywordTypes = []reflect.Type{
		reflect.TypeFor[forestall.Kind](), reflect.TypeFor[forestall.Tier](), reflect.TypeFor[forestall.Autonomy](), reflect.TypeFor[forestall.WriterPolicy](),
	}
	keywordKeys = lazyregexp.New(`^(driver|state|log_level|provider\.type|probes\[\d+]\.(type|vantage)|monitoring\..*]\.type|` +
		`listen\.(protocol|tls|backend_tls|balance|prefer)|` + driverKeywordKeys() +
		`policy\.(prediction|on_control_loss|on_failure\.action|failback\.mode|.*\.days\[\d+]))$`)
)

// driverKeywordKeys returns a pattern for each keyword field of a driver, each followed by |.
func driverKeywordKeys() string {
	var b strings.Builder
	for _, section := range forestall.DriverSections() {
		for _, path := range section.KeywordFields {
			b.WriteString(strings.ReplaceAll(section.Name+"."+path, ".", `(\[\d+])?\.`) + "|")
		}
	}
	return b.String()
}

var percentKeys = lazyregexp.New(`(^gc_percent|^policy\.(preprovision|activate|clear|margin|canary\.weight|ramp\.(max_errors|steps\[\d+]))|\.when\.score\w*|\.alerts\[\d+]\.score|\.availability|\.max_loss)$`)

// foldKeyword returns value in lower case if the field takes a keyword.
func foldKeyword(value string, t reflect.Type, path string) string {
	if slices.Contains(keywordTypes, t) || keywordKeys.MatchString(path) {
		return strings.ToLower(strings.TrimSpace(value))
	}
	return value
}

// trimPercent removes the percent sign from the value of a field that is a percentage.
func trimPercent(value, path string) string {
	if percentKeys.MatchString(path) {
		value = strings.TrimSuffix(value, "%")
	}
	return strings.TrimSpace(value)
}

// wholeNumber also accepts 80.0, but not 1.000, which may mean a thousand. A leading zero does not
// make a number octal.
func wholeNumber(value string) (int64, bool) {
	value = strings.TrimSuffix(strings.TrimSuffix(value, ".00"), ".0")
	v, err := strconv.ParseInt(value, 10, 64)
	if err != nil {
		v, err = strconv.ParseInt(value, 0, 64)
	}
	return v, err == nil
}

var (
	curlyQuoted  = lazyregexp.New(`^[“”„‘’].*[“”‘’]$`)
	decimalComma = lazyregexp.New(`^\d+,\d\d?$|^(0|99),\d+$`)
)

// numberRemedy returns the likely meaning of a malformed number, or else fallback.
func numberRemedy(value, path, fallback string) string {
	if v, err := strconv.ParseFloat(value, 64); err == nil && v > 0 && v < 1 && percentKeys.MatchString(path) {
		return suggestPercentage(v)
	}
	if value = trimPercent(value, path); decimalComma.MatchString(value) {
		return fallback + "; did you mean " + strings.Replace(value, ",", ".", 1) + "?"
	}
	return fallback
}

// unitHint returns the likely meaning of a duration without a unit, or "".
func unitHint(value string, t reflect.Type) string {
	switch v, err := strconv.ParseFloat(value, 64); {
	case err != nil || !(v > 0) || t != reflect.TypeFor[forestall.Duration]():
		return ""
	case v >= 100:
		return fmt.Sprintf("; did you mean %sms or %ss?", value, value)
	}
	return "; did you mean " + value + "s?"
}

// rangeHint returns the likely meaning of a value that is out of range, or "".
func rangeHint(e *forestall.FieldError) string {
	number, size := strings.CutSuffix(e.Value, "B")
	switch v, err := strconv.ParseFloat(number, 64); {
	case err != nil || v <= 0:
	case size && strings.Contains(e.Remedy, "iB"):
		return "; " + suggestSize(int64(v))
	case e.Field == "policy.benefit.efficacy" && v >= 2 && v <= 100:
		return fmt.Sprintf("; did you mean %.12g?", v/100)
	}
	return ""
}
