package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/api/forestallpb"
)

const glassUsage = `usage: forestall-agent break-glass -config FILE -group GROUP -reason TEXT [-resource ID] [-yes] [-json]

Promote this host's standby of GROUP while the servers are unreachable. This bypasses
fencing and can cause split brain. The command lists what it could and could not verify,
and asks for confirmation unless -yes is given. When the servers return, an operator
must decide which writes to keep.

example:
  sudo forestall-agent break-glass -config /etc/forestall/agent.yaml -group orders -reason "site east is lost"

Exit codes: 0 promoted, 1 failed, 2 invalid command line, 4 refused by a safety check.
`

// breakGlass is run by a person on the host of a standby.
func breakGlass(ctx context.Context, args []string, in io.Reader, out, tell io.Writer) error {
	fs := flag.NewFlagSet("break-glass", flag.ContinueOnError)
	fs.SetOutput(tell)
	fs.Usage = func() { fmt.Fprint(tell, glassUsage) } //nolint:errcheck // nobody is left to tell
	file := fs.String("config", "", "")
	r := &forestallpb.BreakGlassRequest{By: person()}
	fs.StringVar(&r.Group, "group", "", "")
	fs.StringVar(&r.Resource, "resource", "", "")
	fs.StringVar(&r.Reason, "reason", "", "")
	yes, asJSON := fs.Bool("yes", false, ""), fs.Bool("json", false, "")
	if err := fs.Parse(args); err != nil {
		return usageError{err}
	}
	if *file == "" || r.Group == "" || strings.TrimSpace(r.Reason) == "" || fs.NArg() > 0 {
		return usageError{errors.New("break-glass: give -config, -group and -reason; see -help")}
	}
	cfg, err := options{file: *file, over: func(*agent.Config) {}}.config()
	if err != nil {
		return usageError{err}
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	answer, err := agent.BreakGlass(ctx, cfg, nil, r)
	if err != nil {
		return noAgent(err)
	}
	fmt.Fprintf(tell, "Verified:\n%sNot verified; confirm these yourself:\n%s", lines(answer.GetKnown()), lines(answer.GetUnproven())) //nolint:errcheck // as above
	if !*yes {
		fmt.Fprintf(tell, "If any of these is false, writes can be lost or two primaries can run at once.\nType %s to promote %s: ", r.Group, answer.GetResource()) //nolint:errcheck // as above
		said, err := bufio.NewReader(in).ReadString('\n')
		if strings.TrimSpace(said) != r.Group {
			return errors.Join(fmt.Errorf("nothing was changed: %w", forestall.ErrRefused), notEOF(err))
		}
	}
	r.Do, r.Resource = true, answer.GetResource()
	if answer, err = agent.BreakGlass(ctx, cfg, nil, r); err != nil {
		return noAgent(err)
	}
	if *asJSON {
		return json.NewEncoder(out).Encode(answer)
	}
	_, err = fmt.Fprintf(out, `%s is now the primary at %s. Point clients at that address.
When the servers return, automation for %s stays off until you run one of these:
  forestall group failover %s --to %s --accept-data-loss     keep the writes made here
  forestall group standby remove %s %s    discard them
`, answer.GetResource(), answer.GetAddress(), r.Group, r.Group, answer.GetResource(), r.Group, answer.GetResource())
	return err
}

func notEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func noAgent(err error) error {
	if errors.Is(err, forestall.ErrUnavailable) {
		return fmt.Errorf("%w: start the agent on this host (systemctl start forestall-agent); it can start without servers", err)
	}
	return err
}

func lines(all []string) string {
	var s strings.Builder
	for _, l := range all {
		s.WriteString("  - " + l + "\n")
	}
	return s.String()
}

// person is who runs this, as far as the host tells.
func person() string {
	host, _ := os.Hostname()
	return cmp.Or(os.Getenv("SUDO_USER"), os.Getenv("USER"), "somebody") + "@" + host
}
