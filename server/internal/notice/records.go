package notice

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// RecordPrefix starts the keys of the records that hold the notices of scalings and power-offs. The
// state keeps no other history of those.
const RecordPrefix = "notice/"

// recordTTL is how long a record waits to be collected. In the federation log it stays that long,
// because every datacenter reads it.
const recordTTL = 24 * time.Hour

// Attach returns commands, followed by a record for each scaling and power-off among them. One
// request then commits an action together with its notice.
func Attach(s fsm.State, commands []fsm.Command, now time.Time) []fsm.Command {
	out := slices.Clone(commands)
	for _, c := range commands {
		var n Notice
		switch c := c.(type) {
		case fsm.Scale:
			n = ofScaling(s, c, now)
		case fsm.SetPower:
			n = ofPowerOff(s, c, now)
		}
		record := s.SecurityRecord(RecordPrefix + n.ID)
		if n.ID == "" || len(record.Value) > 0 { // a retry of a power-off
			continue
		}
		record.Expires = now.Add(recordTTL)
		record.Value, _ = json.Marshal(n) // a Notice always encodes
		out = append(out, fsm.PutSecurity{Record: record})
	}
	return out
}

// OfRecord returns the notice that Attach has stored.
func OfRecord(r fsm.SecurityRecord) (n Notice, ok bool) {
	ok = json.Unmarshal(r.Value, &n) == nil
	return n, ok
}

func ofScaling(s fsm.State, c fsm.Scale, now time.Time) Notice {
	g, _ := s.Group(c.Group)
	before := g.WantedInstances()
	if before == c.Instances {
		return Notice{}
	}
	n := Notice{
		ID: fmt.Sprintf("%s-scale-%d", c.Group, now.UnixMilli()), At: now, Action: Scale, Result: Started, Severity: Info, Group: c.Group,
		Summary: fmt.Sprintf("%s is scaling from %d to %d instances", c.Group, before, c.Instances),
		From:    strconv.Itoa(before), To: strconv.Itoa(c.Instances), Reason: c.Reason, DataLoss: None,
	}
	if c.Instances < before {
		n.DataLoss, n.DataLossDetail = Unknown, "Forestall does not manage the data of this group"
	}
	n.setDowntime(0, None)
	return n
}

// ofPowerOff returns the notice of an attempt, which PowerOffResult completes. The attempts for one
// operation share an ID.
func ofPowerOff(s fsm.State, c fsm.SetPower, now time.Time) Notice {
	if c.State != fsm.PowerFenced {
		return Notice{}
	}
	n := Notice{
		ID: fmt.Sprintf("%s-power-off-%d", c.Node, now.Unix()), At: now, Action: PowerOff, Result: Unknown, Severity: Critical,
		From: string(c.Node), Reason: c.Reason, DataLoss: Unknown,
		DataLossDetail: "the host lost what it had not written to its disks; the notice of each failover has the details",
	}
	var groups []string
	for _, r := range s.ResourcesOn(c.Node) {
		if r.IsActive() || r.Phase == forestall.Fencing {
			groups = append(groups, string(r.Group))
		}
		if op, ok := s.Operation(r.Claim); ok && n.Operation == "" && (r.Phase == forestall.Fencing || op.Kind == forestall.Failover && op.Source == r.ID) {
			n.ID, n.Operation = fmt.Sprintf("%s-power-off-%s", c.Node, op.ID), op.ID
			n.Reason = fmt.Sprintf("%s to fence %s: %s", c.Reason, r.ID, op.Reason)
		}
	}
	if n.Downtime = "until the host is powered on again"; len(groups) > 0 {
		n.Downtime += "; it was active for " + strings.Join(slices.Compact(slices.Sorted(slices.Values(groups))), ", ")
	}
	return n
}

// PowerOffResult completes the notice of a power-off. off is whether the fence device reports the host as off. A
// success has an ID of its own, so that it is reported even after a failure.
func PowerOffResult(n Notice, off bool) Notice {
	if off {
		n.ID, n.Result, n.Severity, n.Summary = n.ID+"-confirmed", string(forestall.Succeeded), Warning, n.From+" was powered off"
		return n
	}
	n.Summary, n.Downtime, n.DataLossDetail = "the power-off of "+n.From+" was not confirmed", Unknown, ""
	n.Error = "the fence device does not report the host as off; run forestall node describe " + n.From
	return n
}

// OfLocalRestart returns the notice of a restart that the agent of node made while no leader responded.
// ok is false for the results of all other tasks.
func OfLocalRestart(s fsm.State, node forestall.NodeID, result forestall.TaskResult) (n Notice, ok bool) {
	id, stamp, _ := strings.Cut(string(result.ID), ".local-restart.")
	millis, err := strconv.ParseInt(stamp, 10, 64)
	r, _ := s.Resource(forestall.ResourceID(id))
	if err != nil || !result.Done || result.Refused || r.Node != node {
		return Notice{}, false
	}
	took := max(0, result.Took.D())
	n = Notice{
		ID: string(result.ID), At: time.UnixMilli(millis).Add(took).UTC(), Action: string(forestall.Restart), Result: string(forestall.Succeeded), Severity: Warning,
		Summary: fmt.Sprintf("%s restarted on %s", r.Group, node), Group: r.Group, From: string(node), To: string(node),
		Reason:   fmt.Sprintf("%s had exited, and its agent restarted it because no leader responded", r.ID),
		Downtime: fmt.Sprintf("%s; the restart took %s", notMeasured, took.Round(time.Second/10)),
		DataLoss: Unknown, DataLossDetail: "Forestall does not manage the data of this group",
	}
	if !result.OK {
		n.Result, n.Severity, n.Error = string(forestall.FailedOperation), Critical, fmt.Sprintf("%.1000s", result.Message)
		n.Summary = fmt.Sprintf("the restart of %s on %s failed", r.Group, node)
	}
	return n, true
}
