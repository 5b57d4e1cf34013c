package backtest

import (
	"cmp"
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

var tableExtension = regexp.MustCompile(`(?i)\.(csv|tsv)(\.gz)?$`)

// Tables returns path if it is a file, or else the CSV files in that directory.
func Tables(path string) (files []string, err error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !info.IsDir() {
		return []string{path}, nil
	}
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		if tableExtension.MatchString(e.Name()) && !strings.HasPrefix(e.Name(), ".") {
			files = append(files, filepath.Join(path, e.Name()))
		}
	}
	return files, err
}

// Stem returns a file's name without its directory and CSV extension.
func Stem(path string) string {
	return cmp.Or(strings.Trim(tableExtension.ReplaceAllString(filepath.Base(path), ""), "./"), "data")
}

// Export selects CSV files to import as a [Set].
type Export struct {
	Files   []string
	Format  Format
	Type    string        // resource type, as in SeriesInfo
	Horizon time.Duration // 0 means 10 minutes, or two rows if that is longer
	Warn    func(string)  // required
}

// Write imports the files as an unlabelled data set in dir, and returns the number of
// series. It continues after a file that cannot be read, and returns [ErrUnreadable].
func (e Export) Write(dir string) (int, error) {
	w := setWriter{dir: dir, Labels: Labels{Horizon: int64(cmp.Or(e.Horizon, 10*time.Minute).Seconds())}}
	var unreadable []error
	for _, file := range e.Files {
		t, err := readTable(file, e.Format)
		if err == nil && len(t.Series) == 0 {
			err = fmt.Errorf("%w %s: it has a header but no rows", ErrUnreadable, file)
		}
		unreadable = append(unreadable, err)
		for _, warning := range t.Warnings {
			e.Warn(warning)
		}
		for _, s := range t.Series {
			id := unique(fileName(cmp.Or(s.ID, Stem(file))), func(id string) bool { return w.Series[id].File != "" })
			info := SeriesInfo{ID: id, Type: e.Type, Step: medianStep(s.T)}
			if e.Horizon == 0 {
				w.Horizon = max(w.Horizon, 2*info.Step)
			}
			if err := w.add(Series{SeriesInfo: info, Metrics: t.Metrics, T: s.T, X: s.X}, nil); err != nil {
				return 0, err
			}
		}
	}
	if len(w.Series) > 0 {
		if err := w.finish(); err != nil {
			return 0, err
		}
	}
	return len(w.Series), errors.Join(unreadable...)
}

func medianStep(times []int64) int64 {
	steps := []int64{1}
	for i := 1; i < len(times); i++ {
		steps = append(steps, times[i]-times[i-1])
	}
	slices.Sort(steps)
	return steps[len(steps)/2]
}

func fileName(id string) string {
	return strings.ToValidUTF8(strings.ReplaceAll(id[:min(len(id), 200)], "/", "_"), "")
}

// unique appends a number to name if it is taken.
func unique(name string, taken func(string) bool) string {
	candidate := name
	for n := 2; taken(candidate); n++ {
		candidate = name + "-" + strconv.Itoa(n)
	}
	return candidate
}

// setWriter creates a data set.
type setWriter struct {
	Labels
	dir   string
	files map[string]bool
}

func (w *setWriter) add(s Series, limits map[string]float64) error {
	if w.Series == nil {
		w.Series, w.files, w.Step = map[string]Label{}, map[string]bool{}, s.Step
	}
	name := unique(fileName(s.ID), func(name string) bool { return w.files[name] })
	label := Label{Type: s.Type, File: "series/" + name + ".csv", Step: s.Step, Probation: min(len(s.T)/2, int(86400/s.Step)), Limits: limits}
	w.files[name], w.Series[s.ID] = true, label
	if err := os.MkdirAll(filepath.Join(w.dir, "series"), 0o755); err != nil {
		return err
	}
	f, err := os.Create(filepath.Join(w.dir, label.File))
	if err != nil {
		return err
	}
	out, record := csv.NewWriter(f), append([]string{"timestamp"}, s.Metrics...)
	_ = out.Write(record) // Error reports failures
	for i, t := range s.T {
		record[0] = strconv.FormatInt(t, 10)
		for k, v := range s.X[i] {
			if record[k+1] = ""; !math.IsNaN(v) {
				record[k+1] = strconv.FormatFloat(v, 'g', -1, 64)
			}
		}
		_ = out.Write(record)
	}
	out.Flush()
	return cmp.Or(out.Error(), f.Close())
}

func (w *setWriter) finish() error {
	w.Set, w.Kind, w.Blackout = filepath.Base(w.dir), "anomaly", w.Horizon
	b, err := json.MarshalIndent(w.Labels, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(w.dir, "labels.json"), append(b, '\n'), 0o644)
}

// Annotate adds limits, by metric name, and incidents to every series of the imported
// set in dir. It returns an error if a limit matches no metric.
func Annotate(dir string, limits map[string]float64, incidents [][2]int64) error {
	if len(limits)+len(incidents) == 0 {
		return nil
	}
	set, err1 := Open(dir)
	labels, err2 := read(dir)
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	unused := maps.Clone(limits)
	var metrics []string
	err := set.Each(func(s Series) error {
		l := labels.Series[s.ID]
		l.Windows, l.Limits, metrics = incidents, maps.Collect(maps.All(l.Limits)), s.Metrics
		for _, incident := range incidents { // the warm-up is not evaluated, so it must end earlier
			row, _ := slices.BinarySearch(s.T, incident[0]-set.Horizon)
			l.Probation = min(l.Probation, row)
		}
		for _, name := range slices.Sorted(maps.Keys(limits)) {
			for _, metric := range s.Metrics {
				if strings.EqualFold(metric, name) || strings.HasPrefix(metric, name+"{") {
					l.Limits[metric] = limits[name]
					delete(unused, name)
				}
			}
		}
		labels.Series[s.ID] = l
		return nil
	})
	if err != nil {
		return err
	}
	if len(unused) > 0 {
		return fmt.Errorf("no metric matches the limits %q; the metrics include %q", slices.Sorted(maps.Keys(unused)), metrics[:min(len(metrics), 10)])
	}
	return (&setWriter{Labels: labels, dir: dir}).finish()
}
