package rpc

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"strings"
	"sync"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// Values of AuditRecord.result.
const (
	resultOK      = "ok"
	resultDenied  = "denied"
	resultRefused = "refused"
	resultPending = "pending"
	resultUnknown = "unknown"
)

// Rate limit (per second) and burst for writing one actor's failed calls to the audit log, so
// that a client cannot fill the disk. Further failures are only counted. All anonymous clients
// count as one actor.
const failureRate, failureBurst = 0.1, 1000

type failureBudget struct {
	mu      sync.Mutex
	limiter *rate.Limiter
	omitted int
}

// take reports whether another failed call may be written to the audit log, and how many were
// omitted since the last one written.
func (b *failureBudget) take() (omitted int, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.limiter.Allow() {
		b.omitted++
		return 0, false
	}
	omitted, b.omitted = b.omitted, 0
	return omitted, true
}

func resultOf(err error) string {
	if errors.Is(err, errApprovalPending) {
		return resultPending
	}
	switch convert.Status(err).Code() {
	case codes.OK:
		return resultOK
	case codes.PermissionDenied:
		return resultDenied
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition, codes.Aborted, codes.Unavailable:
		return resultRefused
	}
	return resultUnknown
}

// audit writes a call to the audit log. req may be nil. The request's parameters may be secret
// and are not recorded. changed describes the effect of a successful call, if that is known.
func (i *interceptor) audit(c Caller, method string, req proto.Message, approver, changed string, err error) {
	if i.security == nil {
		return
	}
	r := &forestallpb.AuditRecord{
		Actor: cmp.Or(c.Name, "anonymous"), Action: path.Base(method), Target: targetOf(req), Result: resultOf(err),
		Reason: textOf(req, "reason"), From: c.From, Approver: approver, Message: changed,
	}
	if c.Role == RoleAgent || c.Role == RoleServer {
		r.Actor = c.String()
	}
	if err != nil {
		budget, _ := i.failures.LoadOrStore(r.GetActor(), &failureBudget{limiter: rate.NewLimiter(failureRate, failureBurst)})
		omitted, ok := budget.(*failureBudget).take()
		if !ok {
			return
		}
		if r.Message = withoutValues(err); omitted > 0 {
			r.Message += fmt.Sprintf(" (%d earlier failures of this actor were not recorded)", omitted)
		}
	}
	i.security.Audit(r)
}

// withoutValues describes err without the rejected values, which may be secret.
func withoutValues(err error) string {
	faults, ok := errors.AsType[forestall.FieldErrors](err)
	if one, single := errors.AsType[*forestall.FieldError](err); !ok && single {
		faults = forestall.FieldErrors{one}
	}
	if len(faults) == 0 {
		return forestall.HideOutput(err.Error())
	}
	var fields []string
	for _, f := range faults {
		fields = append(fields, f.Field)
	}
	return "invalid " + strings.Join(fields, ", ")
}

// textOf returns a string field of m or, for a message field, its ID. It returns "" if
// there is no such field.
func textOf(m proto.Message, name protoreflect.Name) string {
	if m == nil {
		return ""
	}
	r := m.ProtoReflect()
	switch f := r.Descriptor().Fields().ByName(name); {
	case f == nil || f.Cardinality() == protoreflect.Repeated:
	case f.Kind() == protoreflect.StringKind:
		return r.Get(f).String()
	case f.Message() != nil:
		return textOf(r.Get(f).Message().Interface(), "id")
	}
	return ""
}

// targetOf describes the object of a request, such as "switchover shop".
func targetOf(req proto.Message) string {
	var words []string
	for _, name := range []protoreflect.Name{"kind", "mode", "role", "scope", "group", "spec", "id", "name", "subject", "version", "environment", "to"} {
		if word := textOf(req, name); word != "" {
			if _, token := req.(*forestallpb.RevokeTokenRequest); token && len(word) > 26 { // possibly a secret in place of its ID
				word = word[:12] + "..."
			}
			words = append(words, word[:min(len(word), maxRequestID)])
		}
	}
	return strings.ToValidUTF8(strings.Join(words, " "), "")
}
