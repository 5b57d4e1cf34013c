package incident

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/internal/history"
	"github.com/forestall/forestall/server/internal/notice"
)

// summarize returns the incident p without its entries.
func (r *record) summarize(p period) *forestallpb.Incident {
	out := &forestallpb.Incident{Group: string(r.Group.Spec.ID), Began: convert.Time(p.from), Ended: convert.Time(p.to), Cause: "no longer known"}
	if i := slices.IndexFunc(r.causes, func(c cause) bool { return p.covers(c.at, 0) }); i >= 0 {
		out.Cause = forestall.HideOutput(r.causes[i].text)
	}
	out.Impact, out.FailedRequests = r.impact(p)
	out.DataLoss, out.DataLossDetail = r.dataLoss(p)
	var gaps []string
	if len(r.Events) == 0 || r.Events[0].At.After(p.from) {
		gaps = append(gaps, "the leader no longer has the events from its beginning, so changes of health and resolved alerts may be missing")
	}
	if r.Now.Sub(p.from) > history.Retention {
		gaps = append(gaps, "scores and request counts are kept for only 24 hours")
	}
	out.Gaps = strings.Join(gaps, "; ")
	return out
}

// impact describes what the clients got during p, and estimates the number of failed requests.
func (r *record) impact(p period) (text string, failed float64) {
	var worst float64
	var coarse bool
	for _, o := range r.outages {
		if p.covers(o.from, 0) || o.covers(p.from, 0) {
			failed, worst, coarse = failed+o.failed, max(worst, o.worst), coarse || o.coarse
		}
	}
	var downtime string
	for _, n := range r.notices {
		if p.covers(n.At, 0) && n.Result == string(forestall.Succeeded) && downtime == "" {
			downtime = "downtime of the " + n.Action + ": " + n.Downtime
		}
	}
	measured := slices.ContainsFunc(r.samples(signal("router.requests")), func(s sample) bool { return s.value > 0 && p.covers(s.to, 5*time.Minute) })
	var blocked time.Duration
	for _, b := range r.blocked {
		if p.covers(b.from, 0) {
			blocked += cmp.Or(b.to, r.Now).Sub(b.from)
		}
	}
	if blocked > 0 {
		downtime = "commits were blocked for at least " + problem.Span(blocked) + prefixed("; ", downtime)
	}
	switch {
	case failed > 0:
		text = "requests: " + failures(failed, worst, coarse)
	case blocked > 0:
		return downtime, 0
	case measured:
		text = "the routers counted no noticeable share of failed requests"
	default:
		text = "no router counted its requests"
	}
	return text + prefixed("; ", downtime), failed
}

// dataLoss returns the worst loss of the operations in p.
func (r *record) dataLoss(p period) (kind, detail string) {
	order := []string{"", notice.None, notice.Unknown, notice.Possible}
	for _, n := range r.notices {
		if p.covers(n.At, 0) && slices.Index(order, n.DataLoss) > slices.Index(order, kind) {
			kind, detail = n.DataLoss, n.DataLossDetail
		}
	}
	switch {
	case kind != "":
		return kind, detail
	case p.to.IsZero():
		return notice.Unknown, "no move or restart has finished yet"
	}
	return notice.None, "no instance was moved or restarted"
}
