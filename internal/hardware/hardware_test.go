package hardware

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall"
)

var start = time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)

func write(t *testing.T, file string, content any) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, fmt.Appendln(nil, content), 0o755); err != nil {
		t.Fatal(err)
	}
}

// fixture configures a stand-in for smartctl that prints the file smartctl.json.
func fixture(t *testing.T) Config {
	dir := t.TempDir()
	write(t, dir+"/smartctl", `#!/bin/sh
[ "$2" = --scan-open ] && exec echo '{"devices":[{"name":"/dev/sda","type":"sat"}]}'
cat "$0.json"; exit 8`)
	return Config{Smartctl: dir + "/smartctl", File: dir + "/history", Log: slog.New(slog.DiscardHandler)}
}

func ata(passed bool, age, reallocated, pending int) string {
	return fmt.Sprintf(`{"model_name":"M","serial_number":"S","rotation_rate":7200,"smart_status":{"passed":%t},"temperature":{"current":38},"power_on_time":{"hours":%d},
"ata_smart_attributes":{"table":[{"id":1,"raw":{"value":0}},{"id":5,"raw":{"value":%d}},{"id":197,"raw":{"value":%d}}]}}`, passed, age, reallocated, pending)
}

func nvme(warning, used, errors int) string {
	return fmt.Sprintf(`{"smart_status":{"passed":%t},"nvme_smart_health_information_log":{"critical_warning":%d,"percentage_used":%d,"media_errors":%d}}`, warning == 0, warning, used, errors)
}

func worst(s survey) Finding { return (&Monitor{disks: s}).Worst() }

func TestDiskAssessment(t *testing.T) {
	for name, tt := range map[string]struct {
		output    func(day int) string
		low, high float64
		critical  bool
	}{
		"new disk":          {func(d int) string { return ata(true, 10+24*d, 0, 0) }, 0, 0.02, false},
		"old disk":          {func(d int) string { return ata(true, 60000+24*d, 8, 0) }, 0, 0.05, false},
		"vendor bytes":      {func(d int) string { return ata(true, 9000+24*d, 2000<<32, 0) }, 0, 0.02, false},
		"spreading defects": {func(d int) string { return ata(true, 20000+24*d, 8*d*d, 8*d) }, 0.2, 0.9, false},
		"many old defects":  {func(d int) string { return ata(true, 20000+24*d, 4000, 800) }, 0.01, 0.9, false},
		"failed check":      {func(int) string { return ata(false, 100, 0, 0) }, 0.9, 1, true},
		"healthy NVMe":      {func(int) string { return nvme(0, 3, 0) }, 0, 0.02, false},
		"NVMe media errors": {func(d int) string { return nvme(0, 3, 8*d*d) }, 0.2, 0.9, false},
		"worn NVMe":         {func(int) string { return nvme(4, 104, 0) }, 0.2, 0.5, false},
		"read-only NVMe":    {func(int) string { return nvme(8, 3, 0) }, 0.9, 1, true},
	} {
		cfg := fixture(t)
		var f Finding
		for d := range 8 { // the agent restarts every day
			write(t, cfg.Smartctl+".json", tt.output(d))
			f = worst(newDisks(cfg).read(t.Context(), start.Add(time.Duration(d)*day)))
		}
		if f.Probability <= tt.low || f.Probability > tt.high || (f.Within(10*time.Minute) > 0.01) != tt.critical {
			t.Errorf("%s: %+v", name, f)
		}
	}
}

func TestUnreadableDiskIsReportedAndKeepsItsAssessment(t *testing.T) {
	cfg := fixture(t)
	d := newDisks(cfg)
	write(t, cfg.Smartctl+".json", ata(false, 1, 0, 0))
	d.read(t.Context(), start)
	for output, want := range map[string]string{`{"smartctl":{"messages":[{"string":"Permission denied"}]}}`: "Permission denied", "{}": "no SMART data", "UNRECOGNIZED OPTION": "version 7"} {
		write(t, cfg.Smartctl+".json", output)
		s := d.read(t.Context(), start)
		if w := s.watched[0]; w.State != forestall.NotWatched || !strings.Contains(w.Detail, want) || !worst(s).Critical {
			t.Errorf("%s: %+v", output, s)
		}
		if f := worst(s.without([]string{"hardware.disk.sda"})); f.Probability > 0 {
			t.Errorf("an ignored disk counts: %+v", f)
		}
	}
}

func TestFlippedBitDiscardsTheSMARTHistory(t *testing.T) {
	cfg := fixture(t)
	write(t, cfg.Smartctl+".json", ata(true, 4242, 0, 0))
	newDisks(cfg).read(t.Context(), start)
	data, err := os.ReadFile(cfg.File)
	if err != nil || len(newDisks(cfg).history) != 1 {
		t.Fatalf("the history was not saved: %v", err)
	}
	data[strings.Index(string(data), "4242")] ^= 1
	if err := os.WriteFile(cfg.File, data, 0o600); err != nil {
		t.Fatal(err)
	}
	if h := newDisks(cfg).history; len(h) != 0 {
		t.Errorf("loaded %v", h)
	}
}

func TestSensorFindings(t *testing.T) {
	const mc, temperature = "/devices/system/edac/mc/mc0/", "/class/hwmon/hwmon0/temp1_input"
	for name, tt := range map[string]struct {
		file   string
		values []int // 30 s apart
		want   float64
	}{
		"no errors":              {mc + "ce_count", []int{0, 0}, 0},
		"old corrected errors":   {mc + "ce_count", []int{500, 500}, minor},
		"many corrected errors":  {mc + "ce_count", []int{0, 80, 160}, serious},
		"old uncorrected error":  {mc + "ue_count", []int{1, 1}, serious},
		"new uncorrected error":  {mc + "ue_count", []int{0, 1, 1}, imminent},
		"counters reset":         {mc + "ue_count", []int{0, 1, 0}, 0},
		"temperature spike":      {temperature, []int{50e3, 101e3}, 0},
		"regulated at the limit": {temperature, []int{50e3, 100e3, 100e3}, serious},
		"overheating":            {temperature, []int{50e3, 101e3, 102e3}, imminent},
		"unconnected sensor":     {temperature, []int{50e3, 127e3, 127e3}, 0},
		"throttling":             {"/devices/system/cpu/cpu0/thermal_throttle/package_throttle_count", []int{3, 9}, minor},
	} {
		s := newSensors(t.TempDir())
		write(t, s.sys+"/class/hwmon/hwmon0/temp1_crit", 100000)
		var f Finding
		for i, v := range tt.values {
			write(t, s.sys+tt.file, v)
			f = worst(s.read(t.Context(), start.Add(time.Duration(i)*30*time.Second)))
		}
		if f.Probability != tt.want {
			t.Errorf("%s: %+v, want %v", name, f, tt.want)
		}
	}
}
