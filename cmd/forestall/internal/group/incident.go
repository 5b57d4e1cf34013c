package group

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/internal/problem"
)

// IncidentCommand returns the "forestall incident" command.
func IncidentCommand(env *cli.Env) *cobra.Command {
	c := &cobra.Command{
		Use: "incident GROUP", Short: "Show the timeline of a group's latest incident, from the first sign to the recovery", Args: cobra.ExactArgs(1),
		Example: "  forestall incident shop\n  forestall incident shop --at 2027-01-04T16:18:45Z --markdown > post-mortem.md",
	}
	at := c.Flags().String("at", "", "show the last incident that began by this `TIME`, in RFC 3339 format")
	markdown := c.Flags().Bool("markdown", false, "print the incident as Markdown, for a post-mortem")
	verbose := c.Flags().BoolP("verbose", "v", false, "also show each operation's steps, and the details of each entry")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		request := &forestallpb.GetIncidentRequest{Group: args[0]}
		if *at != "" {
			t, err := time.Parse(time.RFC3339, *at)
			if err != nil {
				return cli.Usagef("--at %q is not a time; use the form 2027-01-04T16:18:45Z", *at)
			}
			request.At = timestamppb.New(t)
		}
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := c.Incidents.GetIncident(ctx, request)
			switch {
			case err != nil:
				return err
			case r.GetIncident() == nil && (*markdown || *at != ""):
				when := format.If(*at != "", " that began by "+*at)
				others := format.If(len(r.GetIncidents()) > 0, "; omit --at to list the known ones")
				return fmt.Errorf("%s has no recorded incident%s%s: %w", args[0], when, others, forestall.ErrUnknown)
			}
			return env.Show(r, func(w io.Writer) {
				if *markdown {
					fmt.Fprint(w, r.GetMarkdown())
					return
				}
				drawIncident(w, args[0], r, *verbose)
			})
		})
	}
	return c
}

func drawIncident(w io.Writer, group string, r *forestallpb.GetIncidentResponse, verbose bool) {
	in := r.GetIncident()
	if in == nil {
		fmt.Fprintf(w, "No incident of %s is known.\n", group)
		return
	}
	format.WrappedFacts(w, "began", format.Timestamp(in.GetBegan()), "lasted", lasted(in), "clients", in.GetImpact(), "cause", in.GetCause(),
		"data loss", strings.TrimSuffix(in.GetDataLoss()+": "+in.GetDataLossDetail(), ": "), "gaps", in.GetGaps())
	var rows [][]string
	for _, e := range in.GetEntries() {
		layout := time.TimeOnly
		if e.GetAt().AsTime().YearDay() != in.GetBegan().AsTime().YearDay() {
			layout = time.DateTime
		}
		if verbose || e.GetKind() != "step" {
			rows = append(rows, []string{e.GetAt().AsTime().Format(layout), e.GetKind(), e.GetText()})
		}
		if verbose && e.GetDetail() != "" {
			rows = append(rows, []string{" ", " ", "  " + e.GetDetail()})
		}
	}
	fmt.Fprintln(w)
	format.Table(w, "UTC KIND EVENT", rows)
	rows = nil
	for _, other := range r.GetIncidents() {
		if !other.GetBegan().AsTime().Equal(in.GetBegan().AsTime()) {
			rows = append(rows, []string{format.Timestamp(other.GetBegan()), lasted(other), other.GetCause()})
		}
	}
	if rows != nil {
		fmt.Fprintln(w, "\nother incidents; select one with --at")
		format.Table(w, "BEGAN LASTED CAUSE", rows)
	}
}

func lasted(in *forestallpb.Incident) string {
	if in.GetEnded() == nil {
		return problem.Span(max(0, time.Since(in.GetBegan().AsTime()))) + " so far"
	}
	return problem.Span(in.GetEnded().AsTime().Sub(in.GetBegan().AsTime()))
}
