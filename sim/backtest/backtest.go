// Package backtest keeps the released import path of the code behind `forestall backtest`,
// which is in internal/analysis/backtest.
package backtest

import (
	"io"

	"github.com/forestall/forestall/internal/analysis/backtest"
	"github.com/forestall/forestall/scoring/consolidate"
)

// Aliases for the types of package [backtest].
type (
	Case       = backtest.Case
	Export     = backtest.Export
	Format     = backtest.Format
	Label      = backtest.Label
	Labels     = backtest.Labels
	Outcome    = backtest.Outcome
	Pipeline   = backtest.Pipeline
	Recording  = backtest.Recording
	Report     = backtest.Report
	Scores     = backtest.Scores
	Series     = backtest.Series
	SeriesInfo = backtest.SeriesInfo
	Set        = backtest.Set
	Shadow     = backtest.Shadow
	Share      = backtest.Share
	Tally      = backtest.Tally
	Truth      = backtest.Truth
	Writer     = backtest.Writer
)

// Constants re-exported from package [backtest].
const (
	StandardMetrics = backtest.StandardMetrics
)

// Variables re-exported from package [backtest].
var (
	ErrUnreadable = backtest.ErrUnreadable
)

// Ablate calls [backtest.Ablate].
func Ablate(dirs []string, say func(string)) (all []Share, err error) {
	return backtest.Ablate(dirs, say)
}

// Sets calls [backtest.Sets].
func Sets(dir string) ([]string, error) {
	return backtest.Sets(dir)
}

// Open calls [backtest.Open].
func Open(dir string) (Set, error) {
	return backtest.Open(dir)
}

// OpenTruth calls [backtest.OpenTruth].
func OpenTruth(dir string) (Truth, error) {
	return backtest.OpenTruth(dir)
}

// OpenLabelled calls [backtest.OpenLabelled].
func OpenLabelled(dir string) (Set, Truth, error) {
	return backtest.OpenLabelled(dir)
}

// Tables calls [backtest.Tables].
func Tables(path string) (files []string, err error) {
	return backtest.Tables(path)
}

// Stem calls [backtest.Stem].
func Stem(path string) string {
	return backtest.Stem(path)
}

// Annotate calls [backtest.Annotate].
func Annotate(dir string, limits map[string]float64, incidents [][2]int64) error {
	return backtest.Annotate(dir, limits, incidents)
}

// Recordings calls [backtest.Recordings].
func Recordings(path string) (files []string) {
	return backtest.Recordings(path)
}

// Score calls [backtest.Score].
func Score(l *consolidate.Learned, set Set, s Series) (Scores, error) {
	return backtest.Score(l, set, s)
}

// NewWriter calls [backtest.NewWriter].
func NewWriter(dir string, set Set) (*Writer, error) {
	return backtest.NewWriter(dir, set)
}

// OpenShadow calls [backtest.OpenShadow].
func OpenShadow(path string) (s *Shadow, err error) {
	return backtest.OpenShadow(path)
}

// Compare calls [backtest.Compare].
func Compare(l *consolidate.Learned, s *Shadow, set Set, truth Truth) (Share, error) {
	return backtest.Compare(l, s, set, truth)
}

// WriteSignals calls [backtest.WriteSignals].
func WriteSignals(w io.Writer, l *consolidate.Learned, set Set, truth Truth) error {
	return backtest.WriteSignals(w, l, set, truth)
}

// Train calls [backtest.Train].
func Train(dirs []string, say func(string)) (*consolidate.Learned, error) {
	return backtest.Train(dirs, say)
}
