package forestall

import (
	"encoding/json"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Expectation is a condition on a probe's response. It has a subject, an operator and
// a value, as in `json:$.queue < 100`.
type Expectation struct {
	Subject  string // such as took, value, header:Server
	Operator string // one of Operators
	Value    string
}

// Operators returns the operators of an Expectation. == and != compare numerically if
// both sides are numeric, and otherwise as text. contains searches for a substring,
// and matches for an RE2 expression. The others compare numerically.
func Operators() []string {
	return []string{"==", "!=", "<", "<=", ">", ">=", "contains", "matches"}
}

// ParseExpectation parses "SUBJECT OPERATOR VALUE".
func ParseExpectation(s string) (Expectation, error) {
	for at := range s { // a subject may contain spaces, so it ends at the first space-delimited operator
		if s[at] != ' ' {
			continue
		}
		operator, value, _ := strings.Cut(s[at+1:], " ")
		e := Expectation{Subject: strings.TrimSpace(s[:at]), Operator: operator, Value: strings.TrimSpace(value)}
		if e.Subject == "" || e.Value == "" || !slices.Contains(Operators(), operator) {
			continue
		}
		_, numeric := Number(e.Value)
		_, err := regexp.Compile(e.Value)
		switch {
		case e.Operator == "matches" && err != nil:
			return e, fmt.Errorf("%w: %q is not a valid regular expression: %w", ErrInvalid, e.Value, err)
		case e.Operator[0] == '<' && !numeric, e.Operator[0] == '>' && !numeric:
			return e, fmt.Errorf("%w: %q is not a number, duration or size, which operator %s requires", ErrInvalid, e.Value, e.Operator)
		}
		return e, nil
	}
	return Expectation{}, fmt.Errorf("%w: %q must have the form SUBJECT OPERATOR VALUE, with one of the operators %s", ErrInvalid, s, strings.Join(Operators(), " "))
}

// Number parses a number, a duration (as seconds) or a size (as bytes).
func Number(s string) (float64, bool) {
	s = strings.TrimSpace(s)
	if v, err := strconv.ParseFloat(s, 64); err == nil {
		return v, !math.IsNaN(v) && !math.IsInf(v, 0)
	}
	if size, err := ParseBytes(s); err == nil {
		return float64(size), true
	}
	d, err := ParseDuration(s)
	return time.Duration(d).Seconds(), err == nil
}

// Holds returns nil if got satisfies e, and otherwise an error that describes the
// mismatch.
func (e Expectation) Holds(got string) error {
	want, both := Number(e.Value)
	v, numeric := Number(got)
	holds := false
	switch e.Operator {
	case "==", "!=":
		same := got == e.Value || both && numeric && v == want
		holds = same == (e.Operator == "==")
	case "contains":
		holds = strings.Contains(got, e.Value)
	case "matches":
		re, err := regexp.Compile(e.Value)
		holds = err == nil && re.MatchString(got)
	case "<":
		holds = numeric && v < want
	case "<=":
		holds = numeric && v <= want
	case ">":
		holds = numeric && v > want
	case ">=":
		holds = numeric && v >= want
	}
	if holds {
		return nil
	}
	quote := QuoteOutput
	if e.Subject == "took" || e.Subject == "status" { // neither is a workload's data
		quote = strconv.Quote
	}
	return fmt.Errorf("%s is %s, expected %s %s", e.Subject, quote(got[:min(len(got), 120)]), e.Operator, e.Value)
}

// Limit returns the upper bound that e sets. ok is false if it sets none.
func (e Expectation) Limit() (limit float64, ok bool) {
	limit, ok = Number(e.Value)
	return limit, ok && e.Operator[0] == '<'
}

// JSONPath is a singular query of RFC 9535 (section 2.3.5.1): it selects one
// value or none. Its parts are names (string) and indexes (int).
type JSONPath []any

// maxJSONPath is the maximum number of names and indexes in a path.
const maxJSONPath = 32

var jsonStep = regexp.MustCompile(`^(?:\.([A-Za-z_][A-Za-z0-9_]*)|\['([^'\\]*)'\]|\["([^"\\]*)"\]|\[(-?[0-9]{1,9})\])`)

// ParseJSONPath parses a path such as $.queue.depth, $.disks[0] or $['a b'].
func ParseJSONPath(s string) (JSONPath, error) {
	rest, ok := strings.CutPrefix(s, "$")
	p := JSONPath{}
	for ok && rest != "" && len(p) < maxJSONPath {
		m := jsonStep.FindStringSubmatch(rest)
		if m == nil {
			break
		}
		rest = rest[len(m[0]):]
		if i, err := strconv.Atoi(m[4]); err == nil {
			p = append(p, i)
		} else {
			p = append(p, m[1]+m[2]+m[3])
		}
	}
	if !ok || rest != "" {
		return nil, fmt.Errorf("%w: %q is not a JSON path of at most %d names and indexes, such as $.queue.depth or $.disks[0]", ErrInvalid, s, maxJSONPath)
	}
	return p, nil
}

// Select returns the value at p in doc and reports whether it exists. Strings are
// returned unquoted, and other values as JSON. doc must have been decoded with
// json.Decoder.UseNumber.
func (p JSONPath) Select(doc any) (string, bool) {
	for _, part := range p {
		switch at := part.(type) {
		case string:
			object, _ := doc.(map[string]any)
			v, ok := object[at]
			if !ok {
				return "", false
			}
			doc = v
		case int:
			list, _ := doc.([]any)
			if at < 0 {
				at += len(list)
			}
			if at < 0 || at >= len(list) {
				return "", false
			}
			doc = list[at]
		}
	}
	if s, ok := doc.(string); ok {
		return s, true
	}
	b, err := json.Marshal(doc)
	return string(b), err == nil
}
