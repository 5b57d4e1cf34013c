package claims

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// readEvery is the interval between two statements, and the deadline of each.
const readEvery = time.Second

// Recorder reads what the API reports about some groups during a test.
type Recorder struct {
	api     *client.Client
	began   time.Time
	earlier map[string][]*forestallpb.Incident // by group, as of began
	said    map[string][]Statement             // by group; only the reader uses it until Stop returns
	cancel  context.CancelFunc
	reader  sync.WaitGroup
}

// Record reads the groups and the alerts once a second, until ctx ends or the Recorder is stopped. It needs a leader to start.
func Record(ctx context.Context, api *client.Client, groups ...string) (*Recorder, error) {
	r := &Recorder{api: api, began: time.Now(), earlier: map[string][]*forestallpb.Incident{}, said: map[string][]Statement{}}
	for _, id := range groups {
		found, err := api.Incidents.GetIncident(ctx, &forestallpb.GetIncidentRequest{Group: id})
		if err != nil {
			return nil, fmt.Errorf("incidents of %s: %w", id, err)
		}
		r.earlier[id] = found.GetIncidents()
	}
	ctx, r.cancel = context.WithCancel(ctx)
	r.reader.Go(func() {
		for ticks := time.Tick(readEvery); ctx.Err() == nil; {
			r.read(ctx, groups)
			select {
			case <-ctx.Done():
			case <-ticks:
			}
		}
	})
	return r, nil
}

// NamesNoCause returns an error if the API names a cause of trouble in one of the groups now, or does not respond.
func NamesNoCause(ctx context.Context, api *client.Client, groups ...string) error {
	r := &Recorder{api: api, said: map[string][]Statement{}}
	r.read(ctx, groups)
	for id, said := range r.said {
		if said[0].State == "" {
			return fmt.Errorf("no status of %s", id)
		}
		if claim, found := (Run{Said: said}).namedCause(said[0]); found {
			return fmt.Errorf("%s: %s", id, claim)
		}
	}
	return nil
}

// read adds a statement to each group. It is empty if the servers did not respond in time, because they have then claimed nothing.
func (r *Recorder) read(ctx context.Context, groups []string) {
	ctx, cancel := context.WithTimeout(ctx, readEvery)
	defer cancel()
	status, unread := r.api.GetStatus(ctx, &forestallpb.GetStatusRequest{})
	for _, id := range groups {
		s := Statement{At: time.Now()}
		if g, err := r.api.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: id}); err == nil && unread == nil {
			s.State, s.Diagnosis = g.GetGroup().GetState(), g.GetGroup().GetDiagnosis()
			for _, a := range status.GetAlertList() {
				if a.GetGroup() == id && a.GetSeverity() == "critical" {
					s.Critical = append(s.Critical, a.GetName())
				}
			}
		}
		r.said[id] = append(r.said[id], s)
	}
}

// Stop ends the readings. It may be called more than once.
func (r *Recorder) Stop() {
	r.cancel()
	r.reader.Wait()
}

// Run ends the readings, and returns the record of one group. The caller adds Injected and Responses. After an error, as without
// a leader, the record has only its statements.
func (r *Recorder) Run(ctx context.Context, group string) (Run, error) {
	r.Stop()
	run := Run{Said: r.said[group]}
	g, err := r.api.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: group})
	if err != nil {
		return run, fmt.Errorf("operations of %s: %w", group, err)
	}
	incidents, err := r.api.Incidents.GetIncident(ctx, &forestallpb.GetIncidentRequest{Group: group})
	if err != nil {
		return run, fmt.Errorf("incidents of %s: %w", group, err)
	}
	notices, err := r.api.Notifications.ListNotices(ctx, &forestallpb.ListNoticesRequest{Group: group})
	if err != nil {
		return run, fmt.Errorf("notices of %s: %w", group, err)
	}
	for _, op := range g.GetOperations() {
		run.Started = append(run.Started, forestall.Operation{
			ID: forestall.OperationID(op.GetId()), Kind: forestall.OperationKind(op.GetKind()), State: forestall.OperationState(op.GetState()),
			Source: forestall.ResourceID(op.GetSource()), RequestedBy: op.GetRequestedBy(), Reason: op.GetReason(), CreatedAt: op.GetCreatedAt().AsTime(),
		})
	}
	run.Incidents = addedSince(r.earlier[group], incidents.GetIncidents(), r.began)
	run.Notices = slices.DeleteFunc(notices.GetNotices(), func(n *forestallpb.Notice) bool { return n.GetAt().AsTime().Before(r.began) })
	return run, nil
}

// addedSince returns the incidents, each with the downtime that it has gained since began. Trouble soon after an incident prolongs
// it. One that had ended by then must gain none, so it is returned too, unless its downtime is not measured.
func addedSince(earlier, all []*forestallpb.Incident, began time.Time) []*forestallpb.Incident {
	endedBy := func(in *forestallpb.Incident, t time.Time) bool {
		return in.GetEnded() != nil && in.GetEnded().AsTime().Before(t)
	}
	for _, in := range all {
		for _, part := range earlier {
			switch {
			case in.DowntimeSeconds == nil, endedBy(in, part.GetBegan().AsTime()), endedBy(part, in.GetBegan().AsTime()):
			case part.DowntimeSeconds == nil:
				in.DowntimeSeconds = nil
			default:
				*in.DowntimeSeconds -= part.GetDowntimeSeconds()
			}
		}
	}
	return slices.DeleteFunc(all, func(in *forestallpb.Incident) bool { return in.DowntimeSeconds == nil && endedBy(in, began) })
}
