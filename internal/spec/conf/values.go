package conf

import (
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall"
)

var booleans = map[string]bool{"true": true, "yes": true, "on": true, "false": false, "no": false, "off": false}

// The types and keys whose values are lower-case keywords.
var (
	keywordTypes = []reflect.Type{
		reflect.TypeFor[forestall.Kind](), reflect.TypeFor[forestall.Tier](), reflect.TypeFor[forestall.Autonomy](), reflect.TypeFor[forestall.WriterPolicy](),
	}
	keywordKeys = regexp.MustCompile(`^(driver|log_level|provider\.type|probes\[\d+]\.(type|vantage)|monitoring\..*]\.type|` +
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

var percentKeys = regexp.MustCompile(`(^gc_percent|^policy\.(preprovision|activate|clear|margin|canary\.weight|ramp\.(max_errors|steps\[\d+]))|\.when\.score\w*)$`)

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

// wholeNumber also accepts 80.0, but not 1.000, which may mean a thousand.
func wholeNumber(value string) (int64, bool) {
	v, err := strconv.ParseInt(strings.TrimSuffix(strings.TrimSuffix(value, ".00"), ".0"), 0, 64)
	return v, err == nil
}
