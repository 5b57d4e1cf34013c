// Package usage trains the long-term forecaster on real and generated usage series, and evaluates it
// on real ones.
package usage

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"gonum.org/v1/gonum/stat"

	"github.com/forestall/forestall/internal/series/history"
	"github.com/forestall/forestall/internal/series/timetable"
	"github.com/forestall/forestall/scoring/outlook"
)

// Series is the usage of one disk, memory or pool. Times are Unix seconds.
type Series struct {
	Name   string
	Times  []int64
	Values []float64
}

func (s Series) span() int64 { return s.Times[len(s.Times)-1] - s.Times[0] }

// Source is a set of real series of one origin.
type Source struct {
	Name string
	Kind outlook.Kind
	// Files matches the last elements of the paths of its CSV files.
	Files string
	// Column names the column with the usage. If it is empty, all columns that behave like usage are read.
	Column string
	// Weight is its share of the training examples.
	Weight float64
	// Fold is the number of the model that is trained without it, for its evaluation, or 0.
	Fold int
	// Lowered tells that its files are cases with a lowered limit, whose names end with the level of that limit.
	Lowered bool
	Dir     string // of its data set
	Series  []Series
}

// sources has the origins and licences in docs/dev/forecaster.md.
var sources = []Source{
	{Name: "google", Kind: outlook.Memory, Files: "series/google-*", Column: "used", Weight: 0.16, Fold: 1, Lowered: true},
	{Name: "hislab", Kind: outlook.Disk, Files: "series/lab-*", Column: "used", Weight: 0.04, Fold: 2, Lowered: true},
	{Name: "aging", Kind: outlook.Memory, Files: "series/aging-*", Column: "used", Weight: 0.02, Fold: 2, Lowered: true},
	{Name: "gctoolkit", Kind: outlook.Memory, Files: "series/jvm-*", Column: "used", Weight: 0.005, Fold: 2, Lowered: true},
	{Name: "smd", Kind: outlook.Other, Files: "smd/series/*", Weight: 0.07},
	{Name: "asd", Kind: outlook.Count, Files: "asd/series/*", Weight: 0.02},
	{Name: "mscloud", Kind: outlook.Count, Files: "mscloud/series/*", Weight: 0.02},
}

// Read finds the sources' files below the given directories.
func Read(dirs []string) ([]Source, error) {
	var files []string
	for _, dir := range dirs {
		err := filepath.WalkDir(dir, func(name string, _ fs.DirEntry, err error) error {
			if strings.HasSuffix(strings.TrimSuffix(name, ".gz"), ".csv") {
				files = append(files, filepath.ToSlash(name))
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	slices.SortFunc(files, func(a, b string) int { return cmp.Compare(path.Base(a), path.Base(b)) })
	var all []Source
	for _, s := range sources {
		for _, name := range files {
			parts := strings.Split(name, "/")
			if ok, _ := path.Match(s.Files, path.Join(parts[max(0, len(parts)-1-strings.Count(s.Files, "/")):]...)); ok {
				s.Dir = filepath.Dir(filepath.Dir(name))
				if err := s.read(name); err != nil {
					return nil, fmt.Errorf("%s: %w", name, err)
				}
			}
		}
		if len(s.Series) == 0 {
			return nil, fmt.Errorf("found no file %s of the source %s in %s; see docs/dev/forecaster.md", s.Files, s.Name, strings.Join(dirs, ", "))
		}
		all = append(all, s)
	}
	return all, nil
}

func (s *Source) read(name string) error {
	data, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	if strings.HasSuffix(name, ".gz") {
		z, err := gzip.NewReader(bytes.NewReader(data))
		if err != nil {
			return err
		}
		if data, err = io.ReadAll(z); err != nil {
			return err
		}
	}
	table, err := timetable.Read(data, timetable.Options{})
	if err != nil {
		return err
	}
	base, _, _ := strings.Cut(path.Base(name), ".")
	for _, rows := range table.Series {
		for i, column := range table.Metrics {
			if column != s.Column && s.Column != "" {
				continue
			}
			found := Series{Name: base}
			for k, at := range rows.T {
				if v := rows.X[k][i]; !math.IsNaN(v) {
					found.Times, found.Values = append(found.Times, at), append(found.Values, v)
				}
			}
			if s.Column == "" {
				found.Name += "/" + column
			}
			if len(found.Times) > 1 && (s.Column != "" || likeUsage(found)) {
				s.Series = append(s.Series, found)
			}
		}
	}
	return nil
}

// likeUsage tells the levels in a set of anonymous metrics from its rates. A level resembles its value of
// an hour before. It also rejects a metric whose publisher cut off its peaks.
func likeUsage(s Series) bool {
	lag, _ := slices.BinarySearch(s.Times, s.Times[0]+history.Hour)
	if s.span() < history.Week || 10*lag > len(s.Times) {
		return false
	}
	top, atTop := slices.Max(s.Values), 0
	for _, v := range s.Values {
		if v == top {
			atTop++
		}
	}
	return 1000*atTop <= len(s.Values) && stat.Correlation(s.Values[lag:], s.Values[:len(s.Values)-lag], nil) >= 0.85
}

// Distinct returns the series of s. Of the cases of one series, it returns the longest.
func (s *Source) Distinct() []Series {
	if !s.Lowered {
		return s.Series
	}
	origin := func(s Series) string { return s.Name[:strings.LastIndex(s.Name, "-")] }
	all := slices.Clone(s.Series)
	slices.SortStableFunc(all, func(a, b Series) int { return cmp.Or(cmp.Compare(origin(a), origin(b)), len(b.Times)-len(a.Times)) })
	return slices.CompactFunc(all, func(a, b Series) bool { return origin(a) == origin(b) })
}
