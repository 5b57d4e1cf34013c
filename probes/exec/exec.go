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
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/host/command"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/probes"
)

// maxOutput is how much of a program's output is kept; the rest is read and
// thrown away.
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
	said, figures := read(out.String())
	said = cmp.Or(said, probes.Line(errs.String()))
	a := probes.Answer{Reason: said, Value: figures.value}
	exit, ended := errors.AsType[*exec.ExitError](err)
	switch {
	case ctx.Err() != nil:
		return a, context.Cause(ctx)
	case err == nil:
		return a, nil
	case !ended:
		return a, probes.Unclear(err)
	case exit.ExitCode() == 1:
		a.Reason = "warning: " + said
		return a, nil
	case exit.ExitCode() == 2:
		return a, errors.New(said)
	}
	return a, probes.Unclear(fmt.Errorf("%w: %s", exit, said))
}

// perfdata holds a plugin's values by label, with times in seconds and sizes in bytes.
type perfdata map[string]string

// figure is 'label'=value[unit];..., of which the rest is the plugin's own opinion.
var figure = regexp.MustCompile(`(?:'((?:[^']|'')+)'|([^\s='][^\s=]*))=(-?[0-9.,]*[0-9.](?:[eE][-+]?[0-9]+)?)([^\s;0-9]*)\S*`)

// read tells what a plugin said from its figures, which follow a "|" in the first
// line, and after the text of the others.
func read(output string) (said string, figures perfdata) {
	first, more, _ := strings.Cut(strings.TrimSpace(output), "\n")
	said, data, _ := strings.Cut(first, "|")
	_, rest, _ := strings.Cut(more, "|")
	figures = perfdata{}
	for _, m := range figure.FindAllStringSubmatch(data+" "+rest, -1) {
		if value, ok := inBaseUnit(m[3], m[4]); ok {
			figures[strings.ReplaceAll(m[1], "''", "'")+m[2]] = value
		}
	}
	return strings.TrimSpace(said), figures
}

func (p perfdata) value(subject string) (string, error) {
	v, ok := p[strings.TrimPrefix(subject, "perf:")]
	if !ok {
		return "", fmt.Errorf("not in the performance data (available labels: %s)", strings.Join(slices.Sorted(maps.Keys(p)), ", "))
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
