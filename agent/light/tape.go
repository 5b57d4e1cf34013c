package light

import (
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// TapeLength is the number of seconds on a Tape. It is even, because most series are reported
// every other second.
const TapeLength = 14

// Tape holds what a real agent reported about one healthy resource.
type Tape struct {
	// Samples and Probes hold the evidence of each sample and of each probe run.
	Samples, Probes [][]forestall.Evidence
	Host            forestall.HostReport
	Forecasts       []*forestallpb.SeriesForecast
}

// Recorder is an agent.Tap that records a Tape. The zero value is ready to use.
type Recorder struct {
	mu       sync.Mutex // guards all below
	resource forestall.ResourceID
	tape     Tape
}

// Start begins a recording of a local resource.
func (r *Recorder) Start(id forestall.ResourceID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.resource, r.tape.Samples, r.tape.Probes = id, nil, nil
}

// Evidence implements agent.Tap.
func (r *Recorder) Evidence(all []forestall.Evidence) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(all) == 0 || all[0].Resource != r.resource {
		return
	}
	frames := &r.tape.Samples
	if strings.HasPrefix(all[0].Signal, "probe.") {
		frames = &r.tape.Probes
	}
	switch last := len(*frames) - 1; {
	case last >= 0 && all[0].At.Sub((*frames)[last][0].At) < time.Second/2:
		(*frames)[last] = append((*frames)[last], all...)
	case len(*frames) < TapeLength:
		*frames = append(*frames, slices.Clone(all))
	}
}

// Report implements agent.Tap.
func (r *Recorder) Report(m *forestallpb.Report) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if m.GetHost() != nil {
		r.tape.Host = convert.FromHostReport(m.GetHost())
	}
	if m.GetForecasts() != nil {
		r.tape.Forecasts = m.GetForecasts().GetForecasts()
	}
}

// Tape returns the recording, and whether it is complete.
func (r *Recorder) Tape() (_ Tape, complete bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t, other := r.tape, func(id forestall.ResourceID) bool { return id != "" && id != r.resource }
	t.Samples, t.Probes = slices.Clone(t.Samples), slices.Clone(t.Probes)
	t.Host.Watched = slices.DeleteFunc(slices.Clone(t.Host.Watched), func(w forestall.WatchedSeries) bool { return other(w.Resource) })
	t.Forecasts = slices.DeleteFunc(slices.Clone(t.Forecasts), func(f *forestallpb.SeriesForecast) bool { return other(forestall.ResourceID(f.GetResource())) })
	return t, len(t.Samples) == TapeLength && len(t.Probes) == TapeLength
}

// describe returns the host report and the forecasts of a node that runs the given resources.
func (t *Tape) describe(resources []forestall.ResourceID) (*forestall.HostReport, *forestallpb.ForecastReport) {
	host, forecasts := t.Host, &forestallpb.ForecastReport{}
	host.Watched = nil
	for _, id := range append([]forestall.ResourceID{""}, resources...) { // "" is the host
		for _, w := range t.Host.Watched {
			if (w.Resource == "") == (id == "") {
				w.Resource = id
				host.Watched = append(host.Watched, w)
			}
		}
		for _, f := range t.Forecasts {
			if (f.GetResource() == "") == (id == "") {
				f = proto.CloneOf(f)
				f.Resource, forecasts.Forecasts = string(id), append(forecasts.Forecasts, f)
			}
		}
	}
	return &host, forecasts
}
