//go:build linux

package preflight

import (
	"fmt"
	"io"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/drivers/postgres"
)

// report is the result of a preflight check. PostgreSQL's version is a number, as in server_version_num.
type report[V int | string] struct {
	DataDir  string             `json:"data_dir"`
	Version  V                  `json:"version"`
	Findings []postgres.Finding `json:"findings"`
	Blocking int                `json:"blocking"` // number of findings that block adoption
}

// show prints r, with its version as text. It returns an error if a finding blocks adoption.
func (r report[V]) show(env *cli.Env, version string) error {
	r.Findings = append([]postgres.Finding{}, r.Findings...) // an empty list in JSON
	for _, f := range r.Findings {
		if f.Blocks {
			r.Blocking++
		}
	}
	err := env.ShowValue(r, func(w io.Writer) {
		format.Facts(w, "server", r.DataDir, "version", version)
		if drawChecks(w, r.Findings); len(r.Findings) == 0 {
			fmt.Fprintln(w, "\nNo findings: the server can be adopted.")
		} else if r.Blocking == 0 {
			fmt.Fprintln(w, "\nThe server can be adopted.")
		}
	})
	if err != nil || r.Blocking == 0 {
		return err
	}
	return fmt.Errorf("%d of %d findings block adoption: %w", r.Blocking, len(r.Findings), forestall.ErrRefused)
}

func drawChecks(w io.Writer, findings []postgres.Finding) {
	for _, f := range findings {
		kind := string(f.Needs)
		if kind == "" {
			kind = "information"
		}
		if f.Blocks {
			kind += ", blocks adoption"
		}
		fmt.Fprintf(w, "\n%s (%s)\n  found:  %s\n  remedy: %s\n", f.Check, kind, f.Found, f.Remedy)
	}
}
