package backtest

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestUnreadableFileDoesNotStopOtherSeries(t *testing.T) {
	from, dir := t.TempDir(), t.TempDir()
	for name, text := range map[string]string{"a.csv": "nonsense", "b.CSV": "time;host;cpu\n60;x/1;1,5\n60;x_1;2\n120;x/1;3\n120;x_1;4\n"} {
		if err := os.WriteFile(filepath.Join(from, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	files, _ := Tables(from)
	if n, err := (Export{Files: files, Type: "vm", Warn: func(w string) { t.Error(w) }}).Write(dir); n != 2 || !errors.Is(err, ErrUnreadable) {
		t.Fatalf("%d series, %v", n, err)
	}
	if err := Annotate(dir, map[string]float64{"disk": 1}, nil); err == nil {
		t.Error("a limit on an unknown metric was accepted")
	}
	set, err := Open(dir)
	if err := errors.Join(err, os.Remove(dir+"/series/x_1-2.csv")); err != nil {
		t.Fatal(err)
	}
	got := ""
	err = set.Each(func(s Series) error {
		got += fmt.Sprint(s.Step, s.X)
		return nil
	})
	if got != "60 [[1.5] [3]]" || !errors.Is(err, ErrUnreadable) {
		t.Errorf("%s, %v", got, err)
	}
}

func TestImportHandlesPrometheusAuthAndQueryLimits(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		start, _ := strconv.Atoi(r.FormValue("start"))
		switch _, password, _ := r.BasicAuth(); {
		case password != "right" || r.Header.Get("X-Scope-Orgid") != "team":
			w.WriteHeader(http.StatusUnauthorized)
		case r.FormValue("end") != r.FormValue("start"):
			http.Error(w, `{"error":"query processing would load too many samples into memory"}`, http.StatusUnprocessableEntity)
		default:
			series := func(name, job string, v int) string {
				return fmt.Sprintf(`{"metric":{"__name__":%q,"instance":"a","job":%q},"values":[[%d,"%d"]]}`, name, job, start, v)
			}
			fmt.Fprintf(w, `{"warnings":["a store is down"],"data":{"result":[%s,%s,%s]}}`,
				series("process_open_fds", "x", start), series("process_open_fds", "y", start+1), series("process_max_fds", "x", 1024))
		}
	}))
	defer server.Close()
	var warnings []string
	r := Recording{
		From: strings.Replace(server.URL, "//", "//user:wrong@", 1), Match: []string{StandardMetrics}, By: "instance", Type: "vm",
		Since: time.Unix(60, 0), Until: time.Unix(180, 0), Step: time.Minute, Horizon: time.Minute,
		Header: http.Header{"X-Scope-Orgid": {"team"}}, Warn: func(w string) { warnings = append(warnings, w) },
	}
	dir := t.TempDir()
	if _, err := r.Write(t.Context(), dir); err == nil || strings.Contains(err.Error(), "wrong") || !strings.Contains(err.Error(), "--token-file") {
		t.Errorf("with the wrong password: %v", err)
	}
	r.From = strings.Replace(r.From, "wrong", "right", 1)
	if _, err := r.Write(t.Context(), dir); err != nil || len(warnings) != 1 {
		t.Fatal(err, warnings)
	}
	data, _ := os.ReadFile(dir + "/series/a.csv")
	if labels, _ := read(dir); !strings.HasSuffix(string(data), "\n60,60,61\n120,120,121\n180,180,181\n") || labels.Series["a"].Limits["process_open_fds"] != 1024 {
		t.Errorf("%s%v", data, labels)
	}
}
