//go:build linux

package demo

import (
	"context"
	_ "embed"
	"fmt"
	"io"
	"math/rand/v2"
	"text/tabwriter"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
)

const (
	lowRate, peakRate = 5.0, 48.0 // requests per second
	riseFor, peakFor  = 200 * time.Second, 15 * time.Second
)

//go:embed peak.yaml
var peakTemplate string

// peakResult is what the clients of both groups observed during the peak.
type peakResult struct {
	// LeadTime is the time from the first added instance to the twin's first failed request.
	LeadTime  float64 `json:"lead_time_seconds"`
	Instances int32   `json:"instances"`
	Protected tally   `json:"protected"`
	Twin      tally   `json:"twin"`
}

func (r peakResult) draw(w io.Writer) {
	t := tabwriter.NewWriter(w, 0, 0, 3, ' ', 0)
	fmt.Fprintf(t, "\n\t%s (protected)\t%s (unprotected)\n", protectedGroup, twinGroup)
	fmt.Fprintf(t, "Peak\tscaled %.0f s before the overload\toverloaded\n", r.LeadTime)
	fmt.Fprintf(t, "  instances\t%d\t1\n", r.Instances)
	fmt.Fprintf(t, "  failed requests\t%s\t%s\n", r.Protected, r.Twin)
	_ = t.Flush()
}

// rising returns the gaps between random requests whose rate rises to the peak. Both groups get the same ones.
func rising() pace {
	random := rand.New(rand.NewPCG(1, 1))
	return func(elapsed time.Duration) time.Duration {
		rate := lowRate + (peakRate-lowRate)*min(1, float64(elapsed)/float64(riseFor))
		return time.Duration(random.ExpFloat64() / rate * float64(time.Second))
	}
}

// peak raises the load of both groups beyond the capacity of one instance.
func (d *demo) peak(ctx context.Context) (report, error) {
	fmt.Fprint(d.out, "All timers are the defaults. The specs do not state what an instance can serve.\n\n")
	stopClients, err := d.startBoth(ctx, peakTemplate, rising)
	if err != nil {
		return nil, err
	}
	defer stopClients()
	d.step("The load of two web services rises from %.0f to %.0f requests per second. Forestall may scale %s, but not %s.", lowRate, peakRate, protectedGroup, twinGroup)

	r, end := peakResult{Instances: 1}, time.Now().Add(riseFor+peakFor)
	var learned bool
	var scaled, overloaded time.Time
	if err := local.Until(ctx, riseFor+stepTimeout, "end of the peak", func(ctx context.Context) (bool, error) {
		response, err := d.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: protectedGroup})
		g := response.GetGroup()
		if load := g.GetLoad(); !learned && load.GetInstanceCapacity() > 0 {
			learned = true
			d.step("At %.0f requests per second, Forestall has learned that one instance can serve about %.0f.", load.GetRate(), load.GetInstanceCapacity())
		}
		if g.GetServing() > r.Instances {
			if r.Instances = g.GetServing(); scaled.IsZero() {
				scaled = time.Now()
			}
			d.step("At %.0f requests per second, %s has %d active instances.", g.GetLoad().GetRate(), protectedGroup, r.Instances)
		}
		if overloaded.IsZero() && d.twin.total().Failed > 0 {
			overloaded = time.Now()
			d.step("%s is overloaded, and its requests begin to time out.", twinGroup)
		}
		return time.Now().After(end), err
	}); err != nil {
		return nil, err
	}
	stopClients()
	r.LeadTime, r.Protected, r.Twin = overloaded.Sub(scaled).Seconds(), d.shop.total(), d.twin.total()
	if scaled.IsZero() || r.LeadTime <= 0 || r.Protected.Failed > 0 {
		return nil, fmt.Errorf("%s was not scaled in time: %s of its requests failed, and %s of %s", protectedGroup, r.Protected, r.Twin, twinGroup)
	}
	return r, nil
}
