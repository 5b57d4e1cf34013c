// Package exec runs a Nagios-compatible plugin as a probe, without a shell.
//
// Exit statuses 0 and 1 (warning) pass, 2 (critical) fails, and any other is
// inconclusive. The reason is the first line of stdout, or of stderr if stdout has
// none. Expectations can test the performance data after "|". At the deadline the
// program's process group is killed.
//
// See https://www.monitoring-plugins.org/doc/guidelines.html.
package exec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/command"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/probes"
)

// maxOutput is how many bytes of a program's output are kept. The rest is read and discarded.
const maxOutput = 4 << 10

// Probe implements the exec probe type. It runs t.Spec.Command.
func Probe(ctx context.Context, t probes.Target) probes.Result { return probes.Run(ctx, t, work) }

func work(ctx context.Context, t probes.Target) (probes.Answer, error) {
	args, err := t.Vars.ExpandAll(t.Spec.Command)
	if err != nil {
		return probes.Answer{}, probes.Unclear(err)
	}
	if len(args) == 0 {
		return probes.Answer{}, probes.Unclear(errors.New("the probe has no command"))
	}
	if err := netallow.Check(ctx, t.Address); err != nil { // the program is given the address
		return probes.Answer{}, probes.Unclear(err)
	}
	out, errs := command.Output{Most: maxOutput}, command.Output{Most: maxOutput}
	cmd := command.FromSpec(ctx, args)
	cmd.Stdout, cmd.Stderr = &out, &errs
	err = cmd.Run()
	status, metrics := parseOutput(out.String())
	if status == "" {
		status = probes.Quote(errs.String())
	} else {
		status = forestall.QuoteOutput(status)
	}
	a := probes.Answer{Reason: status, Value: metrics.value}
	exit, ended := errors.AsType[*exec.ExitError](err)
	switch {
	case ctx.Err() != nil:
		return a, context.Cause(ctx)
	case err == nil:
		return a, nil
	case !ended:
		return a, probes.Unclear(err)
	case exit.ExitCode() == 1:
		a.Reason = "warning: " + cmp.Or(status, exit.Error())
		return a, nil
	case exit.ExitCode() == 2 && !lacksScript(args):
		return a, errors.New(cmp.Or(status, exit.Error()))
	}
	return a, probes.Unclear(fmt.Errorf("%w: %s", exit, cmp.Or(status, "no output")))
}

var interpreter = regexp.MustCompile(`^(python|perl|sh|dash|bash)[0-9.]*$`)

// lacksScript reports whether args run an interpreter on a missing script. Some interpreters then
// exit with status 2, like a critical check.
func lacksScript(args []string) bool {
	if len(args) < 2 || !interpreter.MatchString(filepath.Base(args[0])) || !filepath.IsAbs(args[1]) {
		return false
	}
	_, err := os.Stat(args[1])
	return err != nil
}

// perfdata holds a plugin's values by label, with times in seconds and sizes in bytes.
type perfdata map[string]string

// perfdataItem matches 'label'=value[unit];... The thresholds after the unit are ignored.
var perfdataItem = regexp.MustCompile(`(?:'((?:[^']|'')+)'|([^\s='][^\s=]*))=(-?[0-9.,]*[0-9.](?:[eE][-+]?[0-9]+)?)([^\s;0-9]*)\S*`)

// parseOutput splits a plugin's output into its status text and its performance data. The data
// follows a "|" in the first line, and another "|" in the remaining lines.
func parseOutput(output string) (status string, metrics perfdata) {
	first, more, _ := strings.Cut(strings.TrimSpace(output), "\n")
	status, data, _ := strings.Cut(first, "|")
	_, rest, _ := strings.Cut(more, "|")
	metrics = perfdata{}
	for _, m := range perfdataItem.FindAllStringSubmatch(data+" "+rest, -1) {
		if value, ok := inBaseUnit(m[3], m[4]); ok {
			metrics[strings.ReplaceAll(m[1], "''", "'")+m[2]] = value
		}
	}
	return strings.TrimSpace(status), metrics
}

func (p perfdata) value(subject string) (string, error) {
	v, ok := p[strings.TrimPrefix(subject, "perf:")]
	if !ok {
		return "", fmt.Errorf("not in the performance data (available labels: %s)", forestall.QuoteOutput(strings.Join(slices.Sorted(maps.Keys(p)), ", ")))
	}
	return v, nil
}

// inBaseUnit converts a time to seconds and a size to bytes. Other units are dropped.
func inBaseUnit(number, unit string) (string, bool) {
	v, err := strconv.ParseFloat(strings.ReplaceAll(number, ",", "."), 64) // some locales use a decimal comma
	switch unit {
	case "ms":
		v /= 1e3
	case "us":
		v /= 1e6
	case "KB":
		v *= 1e3
	default:
		if size, err := forestall.ParseBytes("1" + unit); err == nil {
			v *= float64(size)
		}
	}
	return strconv.FormatFloat(v, 'f', -1, 64), err == nil && !math.IsInf(v, 0)
}
