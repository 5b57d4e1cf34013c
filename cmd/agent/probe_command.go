package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"text/tabwriter"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/file/textfile"
	"github.com/forestall/forestall/internal/install/setup"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/spec/conf"
	"github.com/forestall/forestall/probes"
)

// probeResult is the outcome of one probe, as it is printed.
type probeResult struct {
	Probe   string             `json:"probe"`
	Verdict probes.Verdict     `json:"verdict"`
	Took    forestall.Duration `json:"took"`
	Reason  string             `json:"reason"`
}

// probe implements the probe subcommand. It runs a group spec's probes once from this host and
// prints the results, so that they can be tested before the spec is applied.
func probe(ctx context.Context, args []string, out io.Writer) error {
	flags := flag.NewFlagSet("probe", flag.ContinueOnError)
	file := flags.String("group", "", "group spec `FILE`")
	address := flags.String("address", "", "`HOST:PORT` of a resource")
	only := flags.String("name", "", "`PROBE` to run; default all")
	ca := flags.String("ca", tlsx.WorkloadIn(setup.AgentDataDir).CAFile(), "`FILE` with the cluster's CAs, which verify a database's issued certificate")
	asJSON := flags.Bool("json", false, "print JSON")
	if err := flags.Parse(args); err != nil {
		return usageError{err}
	}
	host, port, err := net.SplitHostPort(*address)
	if *file == "" || err != nil || flags.NArg() > 0 {
		return usageError{errors.New("give -group FILE and -address HOST:PORT of a resource; see forestall-agent probe -help")}
	}
	data, err := textfile.ReadFile(*file)
	if err != nil {
		return usageError{err}
	}
	group, err := conf.DecodeGroup(*file, data)
	if err != nil {
		return usageError{conf.Within(*file, err)}
	}
	group = group.WithDefaults()
	vars := forestall.ProbeVariables()
	vars["address"], vars["host"], vars["port"], vars["group"], vars["resource"] = *address, host, port, string(group.ID), "probed"
	all, failed := []probeResult{}, 0
	for _, p := range group.EffectiveProbes() {
		if *only != "" && p.Name != *only {
			continue
		}
		r := allProbes()[p.Type](ctx, probes.Target{Resource: "probed", Address: *address, Spec: p, Vars: vars, Group: group, CAFile: *ca})
		all = append(all, probeResult{p.Name, r.Verdict, forestall.Duration(r.Took.Round(100 * time.Microsecond)), r.Reason})
		if r.Verdict != probes.Pass {
			failed++
		}
	}
	if len(all) == 0 {
		return usageError{fmt.Errorf("%s has no probe %s", *file, *only)}
	}
	if err := printProbeResults(out, all, *asJSON); err != nil {
		return err
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d probes do not pass", failed, len(all))
	}
	return nil
}

func printProbeResults(out io.Writer, all []probeResult, asJSON bool) error {
	if asJSON {
		return json.NewEncoder(out).Encode(all)
	}
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, t := range all {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", t.Verdict, t.Probe, t.Took, t.Reason)
	}
	return table.Flush()
}
