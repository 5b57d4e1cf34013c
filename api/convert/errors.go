package convert

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/protoadapt"

	"github.com/forestall/forestall/api/forestall"
)

// Domain is the domain of the ErrorInfo detail that every error carries.
const Domain = "forestall"

// Retry indicates whether a failed call can safely be retried.
type Retry string

// Values of Retry, which tell a client whether it may repeat a failed call.
const (
	RetrySafe          Retry = "safe"            // the call had no effect
	RetrySameRequestID Retry = "same_request_id" // the call may have taken effect; retry only with the same request_id
	RetryNever         Retry = "no"              // a retry would fail in the same way
)

// errorMappings maps each sentinel error to its gRPC code, reason and retry class. The first
// match wins, so more specific errors come first.
var errorMappings = []struct {
	err    error
	code   codes.Code
	reason string
	retry  Retry
}{
	{forestall.ErrOutcomeUnknown, codes.Unknown, "OUTCOME_UNKNOWN", RetrySameRequestID},
	{forestall.ErrNotLeader, codes.Unavailable, "NOT_LEADER", RetrySafe},
	{forestall.ErrNoLeader, codes.Unavailable, "NO_LEADER", RetrySafe},
	{forestall.ErrPermissionDenied, codes.PermissionDenied, "PERMISSION_DENIED", RetryNever},
	{forestall.ErrUnknown, codes.NotFound, "NOT_FOUND", RetryNever},
	{forestall.ErrExists, codes.AlreadyExists, "EXISTS", RetryNever},
	{forestall.ErrConflict, codes.Aborted, "CONFLICT", RetryNever},
	{forestall.ErrBusy, codes.FailedPrecondition, "BUSY", RetrySafe},
	{forestall.ErrPulling, codes.FailedPrecondition, "PULLING", RetrySafe},
	{forestall.ErrStaleEpoch, codes.FailedPrecondition, "STALE_EPOCH", RetryNever},
	{forestall.ErrRefused, codes.FailedPrecondition, "REFUSED", RetryNever},
	{forestall.ErrInvalid, codes.InvalidArgument, "INVALID", RetryNever},
	{forestall.ErrUnavailable, codes.Unavailable, "UNAVAILABLE", RetrySafe},
	{context.DeadlineExceeded, codes.DeadlineExceeded, "DEADLINE_EXCEEDED", RetrySameRequestID},
	{context.Canceled, codes.Canceled, "CANCELLED", RetrySameRequestID},
}

// Status converts err to a gRPC status. The details hold the reason, whether a retry
// is safe and, for invalid input, each field with its remedy. An existing status is
// returned unchanged, an unrecognized error becomes Internal, and nil yields nil.
func Status(err error) *status.Status {
	if err == nil {
		return nil
	}
	// Use a type assertion, not errors.As: if a sentinel error wraps another service's gRPC
	// status, the sentinel must determine the result.
	if s, ok := err.(interface{ GRPCStatus() *status.Status }); ok {
		return s.GRPCStatus()
	}
	info := &errdetails.ErrorInfo{Domain: Domain, Reason: "INTERNAL", Metadata: map[string]string{"retry": string(RetrySameRequestID)}}
	code, known := codes.Internal, false
	for _, k := range errorMappings {
		if errors.Is(err, k.err) {
			code, known, info.Reason, info.Metadata["retry"] = k.code, true, k.reason, string(k.retry)
			break
		}
	}
	details := []protoadapt.MessageV1{protoadapt.MessageV1Of(info)} // the details quote client input, which may be invalid UTF-8
	if faults := fieldErrors(err); len(faults) > 0 {
		if !known {
			code, info.Reason, info.Metadata["retry"] = codes.InvalidArgument, "INVALID", string(RetryNever)
		}
		bad := &errdetails.BadRequest{}
		for i, f := range faults {
			bad.FieldViolations = append(bad.FieldViolations, &errdetails.BadRequest_FieldViolation{Field: toValidUTF8(f.Field), Description: toValidUTF8(f.Remedy)})
			if f.Value != "" {
				info.Metadata[fmt.Sprintf("value.%d", i)] = toValidUTF8(f.Value)
			}
			if f.Line > 0 {
				info.Metadata[fmt.Sprintf("line.%d", i)] = strconv.Itoa(f.Line)
			}
		}
		details = append(details, protoadapt.MessageV1Of(bad))
	} else if inner, ok := status.FromError(err); !known && ok {
		return inner // a wrapped status from another service
	}
	s, derr := status.New(code, toValidUTF8(err.Error())).WithDetails(details...)
	if derr != nil { // fails only for code OK, which no mapping uses
		return status.New(codes.Internal, err.Error())
	}
	return s
}

// toValidUTF8 replaces invalid UTF-8, which a gRPC status cannot hold.
func toValidUTF8(s string) string { return strings.ToValidUTF8(s, "\ufffd") }

func fieldErrors(err error) forestall.FieldErrors {
	if all, ok := errors.AsType[forestall.FieldErrors](err); ok {
		return all
	}
	if one, ok := errors.AsType[*forestall.FieldError](err); ok {
		return forestall.FieldErrors{one}
	}
	return nil
}

// Error is an error received from a server. errors.Is matches the server's sentinel
// error, and errors.As extracts its forestall.FieldErrors.
type Error struct {
	Status   *status.Status
	Reason   string // such as NO_LEADER; empty if the server sent none
	Retry    Retry
	Fields   forestall.FieldErrors
	sentinel error // nil when there is none
}

func (e *Error) Error() string { return e.Status.Message() }

// GRPCStatus returns the original status, for status.FromError and for forwarding.
func (e *Error) GRPCStatus() *status.Status { return e.Status }

// Unwrap returns the sentinel error and any field errors.
func (e *Error) Unwrap() []error {
	var out []error
	if e.sentinel != nil {
		out = append(out, e.sentinel)
	}
	if len(e.Fields) > 0 {
		out = append(out, e.Fields)
	}
	return out
}

// FromError is the inverse of [Status]. It converts a call's error to an *Error, so
// that errors.Is works on the client. Nil and errors without a status are returned
// unchanged.
func FromError(err error) error {
	s, ok := status.FromError(err)
	if err == nil || !ok {
		return err
	}
	e := &Error{Status: s, Retry: RetryNever}
	var values map[string]string
	for _, d := range s.Details() {
		switch d := d.(type) {
		case *errdetails.ErrorInfo:
			if d.GetDomain() == Domain {
				values, e.Reason, e.Retry = d.GetMetadata(), d.GetReason(), Retry(d.GetMetadata()["retry"])
			}
		case *errdetails.BadRequest:
			for _, v := range d.GetFieldViolations() {
				e.Fields = append(e.Fields, &forestall.FieldError{Field: v.GetField(), Remedy: v.GetDescription()})
			}
		}
	}
	for i, f := range e.Fields {
		f.Value = values[fmt.Sprintf("value.%d", i)]
		f.Line, _ = strconv.Atoi(values[fmt.Sprintf("line.%d", i)]) // absent: 0, unknown
	}
	for _, k := range errorMappings {
		if k.reason == e.Reason {
			e.sentinel = k.err
		}
	}
	if e.Reason == "" { // from gRPC itself, such as a connection that broke
		e.classifyTransportError()
	}
	return e
}

// classifyTransportError sets the closest sentinel and retry class for a status that no
// Forestall server produced.
func (e *Error) classifyTransportError() {
	switch e.Status.Code() {
	case codes.Unavailable:
		// The connection may have broken after the request arrived.
		e.sentinel, e.Retry = forestall.ErrUnavailable, RetrySameRequestID
	case codes.DeadlineExceeded:
		e.sentinel, e.Retry = context.DeadlineExceeded, RetrySameRequestID
	case codes.Canceled:
		e.sentinel, e.Retry = context.Canceled, RetrySameRequestID
	case codes.PermissionDenied, codes.Unauthenticated:
		e.sentinel = forestall.ErrPermissionDenied
	case codes.NotFound:
		e.sentinel = forestall.ErrUnknown
	case codes.InvalidArgument:
		e.sentinel = forestall.ErrInvalid
	}
}
