package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
)

// Exit codes. Scripts depend on them.
const (
	ExitOK       = 0
	ExitFailed   = 1
	ExitUsage    = 2
	ExitNotFound = 3
	ExitRefused  = 4
	ExitRunning  = 5 // the wait timed out or was interrupted, and the work continues
	ExitNoLeader = 6 // or no server is reachable
)

// usageError is a problem with the command line or with a file that it names.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

// Usage marks err as a problem with the command line.
func Usage(err error) error { return usageError{err} }

// Usagef is like fmt.Errorf for a problem with the command line.
func Usagef(template string, args ...any) error { return usageError{fmt.Errorf(template, args...)} }

// Refusal is an error that matches forestall.ErrRefused, for exit code 4, without including its text.
type Refusal string

func (r Refusal) Error() string { return string(r) }

func (r Refusal) Unwrap() error { return forestall.ErrRefused }

// WouldBeRefused returns the error for a request that a dry run showed to be refused.
func WouldBeRefused(reason string) error { return Refusal("the request would be refused: " + reason) }

// RunningError reports that a command stopped waiting for work that continues on the servers. It
// holds the commands that watch the work and, if that is possible, cancel it.
type RunningError struct{ summary, WatchCommand, CancelCommand string }

func (e RunningError) Error() string { return e.summary }

// hintError is an error with a specific remedy.
type hintError struct {
	error
	try string
}

func (e hintError) Unwrap() error { return e.error }

// WithHint adds a remedy to err, which replaces the default one for its kind.
func WithHint(err error, try string) error { return hintError{err, try} }

// transportError is a failure to reach a server, as opposed to an error that a server returned.
type transportError struct {
	error
	cause *convert.Error
}

func (e transportError) Unwrap() error { return e.cause }

// describeTransportError replaces a gRPC connection error or timeout with a one-line
// transportError. It returns other errors unchanged.
func (env *Env) describeTransportError(err error) error {
	e, ok := errors.AsType[*convert.Error](err)
	if !ok || e.Reason != "" {
		return err
	}
	servers := strings.Join(env.connected.Addresses, ", ")
	lost := transportError{err, e}
	switch code := e.Status.Code(); {
	case code != codes.Unavailable && code != codes.DeadlineExceeded:
		return err
	case servers == "": // the command has made its own connection, and names its address
		if specific, ok := errors.AsType[hintError](err); ok {
			return WithHint(lost, specific.try)
		}
	case code == codes.Unavailable:
		lost.error = fmt.Errorf("cannot reach a server at %s: %s", servers, trimTransportPrefix(e.Error()))
	default:
		lost.error = fmt.Errorf("no response within %s from %s", env.Timeout, servers)
	}
	if usesProxy(env.connected.Addresses) {
		return WithHint(lost, "the connection uses the proxy in HTTPS_PROXY; to connect directly, add the servers to NO_PROXY")
	}
	return lost
}

// trimTransportPrefix removes gRPC's wrapping from the message of a connection error.
func trimTransportPrefix(message string) string {
	if i := strings.LastIndex(message, `desc = "`); i >= 0 {
		message = strings.TrimSuffix(message[i+len(`desc = "`):], `"`)
	}
	return strings.TrimPrefix(strings.TrimPrefix(message, "transport: "), "Error while dialing: ")
}

// isUnreachable reports whether err only means that no server could be reached.
func isUnreachable(err error) bool {
	e, ok := errors.AsType[*convert.Error](err)
	return ok && e.Reason == "" && e.Status.Code() == codes.Unavailable
}

func exitCode(err error) int {
	var usage usageError
	var running RunningError
	var transport transportError
	switch {
	case err == nil:
		return ExitOK
	case errors.As(err, &usage), errors.Is(err, forestall.ErrInvalid), isFieldError(err):
		return ExitUsage
	case errors.Is(err, forestall.ErrUnknown):
		return ExitNotFound
	case errors.Is(err, forestall.ErrRefused), errors.Is(err, forestall.ErrBusy), errors.Is(err, forestall.ErrStaleEpoch):
		return ExitRefused
	case errors.As(err, &transport) && transport.cause.Retry == convert.RetrySafe:
		return ExitNoLeader
	case errors.As(err, &running), errors.Is(err, context.DeadlineExceeded), errors.Is(err, forestall.ErrOutcomeUnknown):
		return ExitRunning
	case errors.Is(err, forestall.ErrNoLeader), errors.Is(err, forestall.ErrNotLeader), errors.Is(err, forestall.ErrUnavailable):
		return ExitNoLeader
	default:
		return ExitFailed
	}
}

func isFieldError(err error) bool {
	_, many := errors.AsType[forestall.FieldErrors](err)
	_, one := errors.AsType[*forestall.FieldError](err)
	return many || one
}

// printError prints the command, its error, a remedy, and whether a retry is safe.
func printError(w io.Writer, called *cobra.Command, err error) {
	fmt.Fprintf(w, "%s: %s\n", called.CommandPath(), strings.ReplaceAll(err.Error(), "\n", "\n  "))
	if running, ok := errors.AsType[RunningError](err); ok {
		if running.WatchCommand != "" {
			fmt.Fprintf(w, "  to keep watching: %s\n", running.WatchCommand)
		}
		if running.CancelCommand != "" {
			fmt.Fprintf(w, "  to cancel: %s\n", running.CancelCommand)
		}
		return
	}
	if try := remedy(called, err); try != "" {
		fmt.Fprintln(w, "  try: "+try)
	}
	if retry := retryAdvice(err); retry != "" {
		fmt.Fprintln(w, "  retry: "+retry)
	}
}

// remedy returns the advice for err, or "" if there is none. Field errors and most refusals contain
// their own.
func remedy(called *cobra.Command, err error) string {
	specific, hinted := errors.AsType[hintError](err)
	transport, lost := errors.AsType[transportError](err)
	switch {
	case hinted:
		return specific.try
	case isFieldError(err):
		return ""
	case lost && transport.cause.Retry != convert.RetrySafe && errors.Is(err, context.DeadlineExceeded):
		return "check whether the request took effect: forestall operation list, forestall events"
	case lost:
		return "check that the servers are running and that --addr (FORESTALL_ADDR) is correct; for certificate errors, check --cacert, --cert and --key"
	case errors.Is(err, forestall.ErrUnknown):
		var lists []string
		for _, noun := range namedKinds(called) {
			lists = append(lists, "forestall "+noun+" list")
		}
		return strings.Join(lists, ", ")
	case errors.Is(err, forestall.ErrNoLeader), errors.Is(err, forestall.ErrNotLeader):
		try := "forestall server list; a majority of the servers must be running and connected to each other"
		if f := called.Flags().Lookup("consistency"); f != nil && f.Value.String() != "stale" {
			try += "\n  or: --consistency stale, to read one server's local state"
		}
		return try
	case errors.Is(err, forestall.ErrBusy):
		return "forestall operation list --running; wait for it, or cancel it"
	case errors.Is(err, forestall.ErrConflict):
		return "the object has changed; read it again and reapply your change"
	case errors.Is(err, forestall.ErrOutcomeUnknown), errors.Is(err, context.DeadlineExceeded):
		return "check whether the request took effect: forestall operation list, forestall events"
	case errors.Is(err, forestall.ErrPermissionDenied) && (called.Name() == "login" || strings.Contains(err.Error(), "revoked")):
		return "ask an admin to run forestall token create --role ROLE --name NAME, then run forestall login FILE"
	case errors.Is(err, forestall.ErrPermissionDenied):
		return "ask an admin for a token with a higher role (forestall token create --role ROLE --name NAME), or use another certificate (--cert, --key)"
	case errors.Is(err, forestall.ErrUnavailable):
		return "try again in a moment"
	}
	return ""
}

func retryAdvice(err error) string {
	e, ok := errors.AsType[*convert.Error](err)
	switch {
	case !ok || len(e.Fields) > 0 || e.Status.Code() == codes.PermissionDenied:
		return ""
	case e.Retry == convert.RetrySafe:
		return "safe, nothing was done"
	case e.Retry == convert.RetrySameRequestID:
		return "check first; the request may have taken effect"
	default:
		return "will not help until the cause is fixed"
	}
}
