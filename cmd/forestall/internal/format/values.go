package format

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/forestall/forestall"
)

func Age(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	d := time.Since(t.AsTime())
	switch {
	case d < 0:
		return "now"
	case d < time.Minute:
		return d.Truncate(time.Second).String()
	case d < time.Hour:
		return fmt.Sprintf("%dm%ds", int(d.Minutes()), int(d.Seconds())%60)
	case d < 48*time.Hour:
		return fmt.Sprintf("%dh%dm", int(d.Hours()), int(d.Minutes())%60)
	default:
		return fmt.Sprintf("%dd", int(d.Hours())/24)
	}
}

func Ago(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return Age(t) + " ago"
}

func Timestamp(t *timestamppb.Timestamp) string {
	if t == nil || t.AsTime().IsZero() {
		return ""
	}
	return t.AsTime().Format(time.RFC3339)
}

func ProtoDuration(d *durationpb.Duration) string {
	if d == nil {
		return ""
	}
	return Duration(d.AsDuration().Round(time.Millisecond))
}

// Duration is d as people write it: 30d, 1h, 90s is 1m30s.
func Duration(d time.Duration) string { return forestall.Duration(d).Short() }

// Count is n and what it counts, such as 1 process or 2 processes.
func Count[T int | int32 | int64 | uint64](n T, one string) string {
	switch {
	case n == 1:
		return "1 " + one
	case strings.HasSuffix(one, "s"):
		one += "e"
	}
	return fmt.Sprintf("%d %ss", n, one)
}

func Number[T int | int32 | int64 | uint64](n T) string { return fmt.Sprint(n) }

func Decimal(f float64) string { return strconv.FormatFloat(f, 'f', -1, 64) }

func Percent(p float64) string { return strconv.FormatFloat(p, 'f', 1, 64) }

func Money(amount float64) string { return strings.TrimSuffix(fmt.Sprintf("%.3f", amount), "0") }

func YesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// OrUnknown shows what was measured, and says so when nobody did.
func OrUnknown[T any](v *T, show func(T) string) string {
	if v == nil {
		return "unknown"
	}
	return show(*v)
}

// If gives text if ok, else nothing.
func If(ok bool, text string) string {
	if ok {
		return text
	}
	return ""
}

// Words turns an API value such as pending_restart into words.
func Words(value string) string { return strings.ReplaceAll(value, "_", " ") }
