package rpc

import (
	"context"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// IncidentBackend implements the Incidents service.
type IncidentBackend interface {
	// Incident returns the last incident of a group that began by the time at, and lists the others.
	Incident(g forestall.Group, at time.Time) *forestallpb.GetIncidentResponse
}

type incidents struct {
	forestallpb.UnimplementedIncidentsServer
	plane   *controlPlane
	backend IncidentBackend
}

func (d incidents) GetIncident(ctx context.Context, r *forestallpb.GetIncidentRequest) (*forestallpb.GetIncidentResponse, error) {
	at := time.Now()
	if r.GetAt() != nil {
		if r.GetAt().CheckValid() != nil {
			return nil, &forestall.FieldError{Field: "at", Value: r.GetAt().String(), Remedy: "use a time such as 2027-01-04T16:00:00Z"}
		}
		at = r.GetAt().AsTime()
	}
	s, err := d.plane.read(ctx, "")
	if err != nil {
		return nil, err
	}
	g, exists := s.Group(forestall.GroupID(r.GetGroup()))
	g.Spec.ID = forestall.GroupID(r.GetGroup())
	out := d.backend.Incident(g, at)
	if !exists && len(out.GetIncidents()) == 0 {
		return nil, unknown("group", r.GetGroup())
	}
	return out, nil
}
