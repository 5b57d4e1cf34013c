package rpc

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/spec/specdiff"
	"github.com/forestall/forestall/internal/spec/specref"
)

// Limits on the changes in one audit record. Every changed field is named, but not all have values.
const maxAuditedValues, maxAuditedValue = 50, 200

// changesOf returns a function that describes what a successful call has changed, for its audit
// record. It must be called before the handler.
func (i *interceptor) changesOf(ctx context.Context, req any) func(resp any) string {
	apply, ok := req.(*forestallpb.ApplyEnvironmentRequest)
	if !ok {
		return groupChanges
	}
	var before forestall.Environment
	if s, err := i.cfg.Backend.Read(ctx, Stale); err == nil { // only the leader handles writes
		before, _ = s.Environment(forestall.EnvironmentID(apply.GetEnvironment().GetId()))
	}
	return func(resp any) string {
		r, _ := resp.(*forestallpb.ApplyEnvironmentResponse)
		after, err := convert.Record[forestall.Environment](r.GetEnvironment())
		if err != nil || before.ID == "" || after.ID == "" {
			return ""
		}
		return describeChanges[forestall.Environment](specdiff.EnvironmentChanges(before, after))
	}
}

// groupChanges describes the changes in the response of ApplyGroup, and returns "" for any other.
func groupChanges(resp any) string {
	r, _ := resp.(*forestallpb.ApplyGroupResponse)
	var changes []specdiff.Change
	for _, c := range r.GetChanges() {
		changes = append(changes, specdiff.Change{Field: c.GetField(), From: c.GetFrom(), To: c.GetTo()})
	}
	return describeChanges[forestall.GroupSpec](changes)
}

// describeChanges lists the changed fields of a T, without the values that may be secret.
func describeChanges[T any](changes []specdiff.Change) string {
	var parts []string
	for n, c := range changes {
		value := func(text string) string {
			return cmp.Or(forestall.Abridge(specref.RedactValue[T](c.Field, text), maxAuditedValue), "unset")
		}
		if n < maxAuditedValues {
			c.Field = fmt.Sprintf("%s: %s -> %s", c.Field, value(c.From), value(c.To))
		}
		parts = append(parts, c.Field)
	}
	return strings.Join(parts, "; ")
}
