package traffic

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// scanEvery is how often unused routes are checked for faults, such as a deleted certificate.
const scanEvery = 10 * time.Second

// Reporter adds the status of routes to reports. Only Applied may be called concurrently.
type Reporter struct {
	Usage *Usage
	// Status returns the status of at least the given routes, or of all if groups is nil.
	Status func(groups map[forestall.GroupID]bool) []forestall.RouterStatus

	applied   atomic.Pointer[appliedRoutes]
	scanned   *appliedRoutes
	scannedAt time.Time
	sent      map[forestall.GroupID]forestall.RouterStatus // what the leader holds
	watched   map[forestall.GroupID]bool                   // checked for the next report; true if it was active
	failures  unreported
}

type appliedRoutes struct {
	revision uint64
	versions map[forestall.GroupID]uint64
}

// Applied records that the routes of an assignment have been passed to the routers.
func (p *Reporter) Applied(revision uint64, routes []forestall.Route) {
	a := &appliedRoutes{revision, make(map[forestall.GroupID]uint64, len(routes))}
	for i := range routes {
		a.versions[routes[i].Group] = routes[i].Version
	}
	p.applied.Store(a)
}

// Fill sets the routers of r. It lists only those that are in use, or that
// differ from what the leader assumes. Report 1 begins a stream, on which nothing has been sent.
func (p *Reporter) Fill(r *forestallpb.Report) {
	// The revision is read first, so that it is never newer than the status.
	applied, inUse := cmp.Or(p.applied.Load(), &appliedRoutes{}), p.Usage.list(r.GetSeq())
	p.failures.begin(r.GetSeq(), p.Usage.takeAcknowledged())
	if r.GetSeq() == 1 {
		p.scanned, p.sent, p.watched = nil, map[forestall.GroupID]forestall.RouterStatus{}, map[forestall.GroupID]bool{}
	}
	r.RouteSummary = &forestallpb.RouteSummary{Revision: applied.revision}
	unchecked := maps.Clone(p.watched)
	maps.Copy(unchecked, inUse)
	wanted := unchecked
	if applied != p.scanned || time.Since(p.scannedAt) >= scanEvery {
		p.scanned, p.scannedAt, wanted = applied, time.Now(), nil
		for group := range applied.versions {
			unchecked[group] = true
		}
		for group := range p.sent {
			unchecked[group] = true
		}
	}
	for _, st := range p.Status(wanted) {
		delete(unchecked, st.Group)
		p.add(r, st, applied, inUse[st.Group])
	}
	for group := range unchecked {
		if _, assigned := applied.versions[group]; assigned { // the router has rejected the route
			p.add(r, forestall.RouterStatus{Group: group}, applied, false)
		} else {
			p.clear(r, group)
		}
	}
}

// add lists st, unless it is inactive and the leader knows it.
func (p *Reporter) add(r *forestallpb.Report, st forestall.RouterStatus, applied *appliedRoutes, inUse bool) {
	version, assigned := applied.versions[st.Group]
	current := assigned && st.Version == version
	active := inUse || st.Waiting > 0 || slices.ContainsFunc(st.Endpoints, func(e forestall.EndpointStatus) bool { return e.Open+e.Held > 0 })
	if !active && current && neverUsed(st) {
		p.clear(r, st.Group)
		return
	}
	if active || p.watched[st.Group] || !reflect.DeepEqual(st, p.sent[st.Group]) {
		m := convert.RouterStatus(st)
		m.Unreported = p.failures.note(r.GetSeq(), &st)
		r.Routers, p.sent[st.Group] = append(r.Routers, m), st
	}
	if delete(p.watched, st.Group); active || !current || st.Error+st.ReadError != "" || len(st.Reads) > 0 {
		p.watched[st.Group] = active
	}
}

func (p *Reporter) clear(r *forestallpb.Report, group forestall.GroupID) {
	if _, sent := p.sent[group]; sent {
		r.RouteSummary.Cleared = append(r.RouteSummary.Cleared, string(group))
	}
	delete(p.sent, group)
	delete(p.watched, group)
	delete(p.failures.last, group)
}

// neverUsed reports whether st holds nothing that its route does not imply.
func neverUsed(st forestall.RouterStatus) bool {
	return st.Asked == 0 && st.Error+st.ReadError == "" && len(st.Unchecked)+len(st.Reads) == 0 &&
		!slices.ContainsFunc(st.Endpoints, func(e forestall.EndpointStatus) bool { return e != forestall.EndpointStatus{Resource: e.Resource} })
}
